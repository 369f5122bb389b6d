"""Finds what the workers of a run on `pretended_gpus` first use on the clock, and which communicators they open."""

import pretended_gpus
import pretended_nccl
import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from hardware.real import gpus
from hardware.real.workers import worker_process
from harness.core.program.program import Program


class Operators(TorchDispatchMode):
    """Collects the names of the operators that compute on a GPU, and are no views."""

    def __init__(self, names, is_counted=lambda: True):
        super().__init__()
        self.names = names
        self.is_counted = is_counted

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        is_on_gpu = any(torch.is_tensor(argument) and argument.is_cuda for argument in tree_leaves(args))
        if is_on_gpu and func.namespace == "aten" and not func.is_view and self.is_counted():
            self.names.add(func.overloadpacket.__name__.strip("_"))
        return func(*args, **(kwargs or {}))


class WatchingCrew(pretended_gpus.PretendedCrew):
    """Makes each worker report `cold/<rank>`, `cached_bytes/<rank>` and `communicators/<rank>`."""

    def __setstate__(self, state):
        super().__setstate__(state)
        move_program = worker_process.move_program
        run = Program.run
        initialize = pretended_nccl.PretendedNccl.__init__
        warm = set()
        communicators = []

        def watched_move(program, device):
            with Operators(warm):
                return move_program(program, device)

        def watched_run(program, worker):
            place = worker._place
            cached_bytes = torch.cuda.memory_reserved() - torch.cuda.memory_allocated()
            timed = set()
            with Operators(timed, lambda: len(place.steps) > 0 and not place.clock.is_paused):
                run(program, worker)
            worker.conclude(f"cold/{worker.rank}", sorted(timed - warm))
            worker.conclude(f"cached_bytes/{worker.rank}", cached_bytes)
            worker.conclude(f"communicators/{worker.rank}", len(communicators))

        def watched_initialize(backend, *arguments):
            communicators.append(None)
            initialize(backend, *arguments)

        worker_process.move_program = watched_move
        Program.run = watched_run
        pretended_nccl.PretendedNccl.__init__ = watched_initialize


def watch_first_uses(assign=setattr):
    pretended_gpus.pretend(assign)
    assign(gpus, "Crew", WatchingCrew)
