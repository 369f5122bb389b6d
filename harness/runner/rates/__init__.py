"""Searches the rates, the batches and the target that nobody gave, before a run and its baseline train.

`harness/tuning/ladder.py` has the method. Read `settling.py` first.

settling       decides whether a run searches, and gives it the result
search         climbs the ladder for one run
taken_target   gives a run the target that it has taken
in_sweeps      lets the jobs of a sweep share their target and their rates
tuned_baseline climbs it for `baseline=tuned`
questions      describes a run and its baseline to the ladder
trials         chooses the machine for a run's trials, and keeps their results in a journal
running        runs one trial, for a run and for a tuning
kept           says when a kept result no longer holds
price          estimates the samples and the minutes of a search
"""
