"""`twinclock tune`: which algorithm is fastest, on how many workers, when each is tuned.

cases       the rows of the answer, from the command line
study       the trials that tune them, and the runs with fresh seeds; `harness.tuning` has the searches
executing   one trial or run, in any process
pool        where they run, and journal, what has run
answer      times, speedups, ties and predictions; lines prints them, and page draws them
"""
