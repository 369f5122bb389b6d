"""`twinclock tune`: tunes each algorithm, and finds the fastest algorithm and number of workers.

cases       the rows of the answer, from the command line
targets     the trials that give them a target, if they have none
study       the trials that tune them, and the runs with fresh seeds; `harness.tuning` has the searches
executing   one trial or run, in any process
pool        the processes that run trials; journal records the finished trials
decided     the targets and the winning settings that a resume reads from the journal
ranking     these runs as the table of a sweep, which gives their speedups and verdicts
answer      the rows of that table; lines.py words them, ending.py prints them, and page.py draws them
recipes     the end of --recipe; recipe_rows chooses its rows, recipe_fit its numbers, and recipe_option writes its file
"""
