"""Predicts steps of large models with fake tensors: few ranks stand for symmetric ones, and equal work is replayed.

A prediction is a run of `../execution/` with some parts of its own.

run.py          runs the program, and repeats the run if an assumption was wrong; read it first
simulation.py   builds the simulation with these parts
place.py        the `Place` of a rank, which records its steps
collapse/       simulates one rank for each set of symmetric ranks
replay/         records equal work once, and replays it
windows.py      chooses the steps whose mean is the prediction
known_error.py  the measured errors of predictions
"""
