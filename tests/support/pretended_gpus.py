"""Runs the code for real GPUs without one: real workers get the simulated CUDA device and `pretended_nccl`.

This shows devices of tensors, routes and the order of messages. It does not show times, races between streams, or NCCL
itself. As a script it takes the place of run.py, also under torchrun.

    python tests/support/pretended_gpus.py hardware=gpus algorithm=gossip problem=digits_mlp
    python tests/support/pretended_gpus.py fidelity hardware=gpus problem.width=16 problem.context=8
    python tests/support/pretended_gpus.py -m experiments.benchmarks.one_gpu --small --parts real
"""

import os
import runpy
import sys
import time
from contextlib import nullcontext
from functools import cache
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pretended_nccl
import torch

from hardware.launcher.simulated.cuda import functions, patches
from hardware.launcher.simulated.cuda.driver import VISIBLE, Driver
from hardware.real import gpus
from hardware.real.cores import cuda, nccl_memory
from hardware.real.workers.crew import Crew

COUNT, MEMORY_BYTES = int(os.environ.get("PRETENDED_GPUS", 4)), int(os.environ.get("PRETENDED_GPU_BYTES", 2**36))


class Event:
    def __init__(self, *arguments, **options):
        self.record()

    def record(self, stream=None):
        self.at_s = time.perf_counter()

    def elapsed_time(self, end):
        return 1e3 * (end.at_s - self.at_s)

    query = wait = synchronize = lambda *arguments: True


class Stream(nullcontext):
    stream_id, device_index, device_type = 0, 0, 1

    def __init__(self, *arguments, **options):
        super().__init__()

    def record_event(self, event=None):
        return event or Event()

    is_capturing = wait_stream = wait_event = synchronize = lambda *arguments: False


@cache
def show_gpus():
    """Give this process its GPUs, for good."""
    gpu, stream = SimpleNamespace(name="Pretended", capability=9.0, num_multiprocessors=132), Stream()
    os.environ.pop(VISIBLE, None)
    driver = Driver(gpu, MEMORY_BYTES, COUNT)
    driver.load()
    functions.install(functions.devices(driver, lambda: None) | functions.memory(driver, lambda: None))
    functions.install(functions.random_numbers(driver, seed=0))
    own = {"Event": Event, "Stream": Stream, "stream": nullcontext, "current_stream": lambda device=None: stream}
    own |= {"synchronize": pretended_nccl.synchronize, "is_current_stream_capturing": bool}
    vars(torch.cuda).update(own)
    torch.accelerator.current_stream = own["current_stream"]
    patches.apply(driver.native)
    pretended_nccl.install()


class PretendedCrew(Crew):
    """Gives its GPUs to the worker process that unpickles it."""

    def __setstate__(self, state):
        vars(self).update(state)
        show_gpus()


def open_gpu(init=torch.cuda.init):
    """Stand in for the first `torch.cuda.init()`."""
    torch.cuda.init = init
    show_gpus()
    torch.cuda.set_device(0)


def pretend(assign=setattr, count=COUNT):
    """Let hardware=gpus find GPUs. This process itself gets none, unless a dry run opens one."""
    assign(torch.cuda, "init", open_gpu)
    assign(cuda, "devices", lambda: [cuda.CudaDevice("Pretended", MEMORY_BYTES, "9.0")] * count)
    assign(cuda, "has_nccl", lambda: True)
    assign(nccl_memory, "read_free_bytes", lambda: 2**30)
    assign(cuda, "versions", dict)
    assign(gpus, "Crew", PretendedCrew)


if __name__ == "__main__":
    import pretended_gpus  # workers find its classes under this name

    pretended_gpus.pretend()
    if "RANK" in os.environ or "hardware.values_on=cuda" in sys.argv:
        pretended_gpus.show_gpus()
    if sys.argv[1:2] == ["-m"]:
        pretended_gpus.show_gpus()
        del sys.argv[:2]
        sys.exit(import_module(sys.argv[0]).main())
    if sys.argv[1:2] == ["fidelity"]:
        sys.exit(import_module("harness.commands.dispatch").main())
    runpy.run_path(str(Path(__file__).parents[2] / "run.py"), run_name="__main__")
