"""Keeps the virtual times of a run whose tensors lie on a real GPU equal to those of the same run on the CPU.

The meter sees the same operators on both devices, and their prices depend only on shapes. These are the exceptions:

composites.py  functions that torch takes apart into other operators on CUDA, such as attention, dropout and LSTMs
operators.py   cuDNN's BatchNorm, and copies between the host and the GPU

Autocast is left as it is. It chooses float32 for some more operators on CUDA, and the meter charges what runs.
"""
