"""Searches the learning rates that nobody gave, before a run and its baseline train. Read `settling.py` first.

settling   decides whether a run searches, and gives it the result
search     finds the target, the baseline's rate and the run's; `harness/tuning/` plans their trials
trials     runs these trials, mostly in a simulation
kept       keeps each result, so that later runs search nothing
"""
