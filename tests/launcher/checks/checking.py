"""Runs the functions `check_*` of a script in each rank, and prints the result of each: see test_simulated_cuda.py."""

import os
import sys
import time
import traceback

import torch

RANK = int(os.environ["RANK"])


def run(names):
    for name, check in list(names.items()):
        if name.startswith("check_"):
            try:
                check()
            except BaseException:
                traceback.print_exc(file=sys.stdout)
            else:
                print("passed", name)


def seconds(work, synchronize=True):
    """Return the virtual seconds of some work on an idle GPU."""
    torch.cuda.synchronize()
    began_s = time.perf_counter()
    work()
    if synchronize:
        torch.cuda.synchronize()
    return time.perf_counter() - began_s
