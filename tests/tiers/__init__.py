"""Divides the cases among `make test`, `make test-ci` and `make test-all`.

selecting.py  the pytest plugin that reads cases.tsv, and keeps the cases of one tier
cases.tsv     the tier and the processor time of each case that is not quick; `make tiers` writes it
measuring.py  the pytest plugin that records each case's processor time, and the blocks of code that it runs
blocks.py     records blocks of code, also in the processes that a case starts
choosing.py   chooses the tiers from these measurements
"""
