"""Keeps work that is no training off a worker's clock.

start.py           the set-up before the first batch
compile_pauses.py  the time in which this worker or another one compiles
"""
