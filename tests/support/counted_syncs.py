"""Counts where the host would wait for its GPU in the steps of a run on `pretended_gpus`."""

import sys
from collections import Counter
from pathlib import Path

import pretended_gpus
import torch
from torch.utils._python_dispatch import TorchDispatchMode

from hardware.real import gpus
from hardware.real.workers.rank_place import RankPlace
from harness.core.program.program import Program
from harness.core.worker import Worker

aten, ROOT = torch.ops.aten, str(Path(__file__).parents[2])
NEED_VALUES = {aten._local_scalar_dense, aten.is_nonzero, aten.equal, aten.nonzero, aten.masked_select, aten._unique2}
NEED_VALUES |= {aten.lift_fresh}  # torch.tensor(..., device=...) copies from pageable memory
FIRST_STEPS = 2  # these prepare schedules and buckets


class Syncs(TorchDispatchMode):
    """The lines of this project that have waited while the run's clock ran, from the third step to the last batch."""

    def __init__(self, place):
        super().__init__()
        self.place, self.steps, self.found, self.of_step = place, 0, Counter(), Counter()

    def next_step(self):
        self.steps += 1
        if self.steps > FIRST_STEPS + 1:
            self.found += self.of_step
        self.of_step = Counter()

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        result = func(*args, **(kwargs or {}))
        if waits(func.overloadpacket, args, kwargs or {}, result):
            self.note(func.overloadpacket.__name__)
        return result

    def note(self, what):
        frame, lines = sys._getframe(2), []
        while frame:
            lines.append(f"{frame.f_code.co_filename}:{frame.f_lineno}")
            frame = frame.f_back
        own = [each for each in lines if each.startswith(ROOT) and "site-packages" not in each and __file__ not in each]
        if not self.place.clock.is_paused and not any("pretended_nccl.py" in each for each in own):
            self.of_step[f"{what} in {own[0].removeprefix(ROOT + '/')}"] += 1


def waits(operator, args, kwargs, result):
    if operator in (aten._to_copy, aten.copy_):
        source, non_blocking = args[operator is aten.copy_], kwargs.get("non_blocking") or any(args[2:])
        on_host = result if source.is_cuda else source
        return source.is_cuda != result.is_cuda and not (non_blocking and on_host.is_pinned())
    if operator in (aten.index, aten.index_put_, aten.index_put) and args[0].is_cuda:
        return any(each is not None and (each.dtype == torch.bool or not each.is_cuda) for each in args[1])
    return operator in NEED_VALUES and args[0].is_cuda


class CountingCrew(pretended_gpus.PretendedCrew):
    """Makes each worker report its waits as `syncs/<rank>`, and its number of steps as `steps/<rank>`."""

    def __setstate__(self, state):
        super().__setstate__(state)
        run, dealt, settle = Program.run, RankPlace.dealt, torch.cuda.synchronize

        def counted_run(program, worker: Worker):
            worker._place.syncs = syncs = Syncs(worker._place)
            torch.cuda.synchronize = lambda *device: (syncs.note("synchronize"), settle(*device))
            with syncs:
                run(program, worker)
            torch.cuda.synchronize = settle
            worker.conclude(f"syncs/{worker.rank}", dict(syncs.found))
            worker.conclude(f"steps/{worker.rank}", syncs.steps)

        def counted_dealt(place, samples):
            dealt(place, samples)
            if hasattr(place, "syncs"):
                place.syncs.next_step()

        Program.run, RankPlace.dealt = counted_run, counted_dealt


def count_syncs(assign=setattr):
    pretended_gpus.pretend(assign)
    assign(gpus, "Crew", CountingCrew)


def syncs_of(execution):
    """Return the waits of all workers, which must have taken enough steps to show any."""
    assert execution.metrics["steps/0"] > FIRST_STEPS + 1
    return sum((Counter(value) for key, value in execution.metrics.items() if key.startswith("syncs/")), Counter())
