"""Runs a model's constructor without computing its large tensors, and computes any slice later, bit for bit.

The idea comes from torchdistx's `deferred_init` (Zhao et al., VLDB 2023, section 3.1). `recording` records the
operators, `memory` replays them, `draws` jumps over random numbers, and `mapped` reads tensors that come from files.
"""
