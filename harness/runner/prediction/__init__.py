"""What a prediction, which is a run with fake tensors, does differently. `harness/runner/kinds.py` chooses it.

defaults.py     its rules for defaults, without those that need values
checks.py       its checks, and the refusals of what it cannot do
evaluation.py   its summary, which has times and no losses
timed_as.py     the checks and the summary of a run that trains a small model, and takes its times from a prediction
replacing.py    derives these lists of rules and checks from the ordinary ones

`harness/runner/program/prediction.py` makes its program.
"""
