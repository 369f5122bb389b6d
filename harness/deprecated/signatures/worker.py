"""Old arguments and members of a worker's parts, and of the server of a search."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager

import torch

from algorithms.parts.search.server import SearchServer
from algorithms.parts.search.strategies import Jobs
from harness.core.contract.place import Place
from harness.core.declarations.memory_use import MemoryUse, Saving
from harness.core.program.program import Program
from harness.core.worker import Worker
from harness.core.worker.observing.model_watch import ModelWatch
from harness.core.worker.observing.observer import Observer
from harness.core.worker.samples.dealing import Span
from harness.core.worker.samples.index_sampler import IndexSampler
from harness.core.worker.samples.lockstep import Lockstep
from harness.core.worker.samples.sampler import Sampler
from harness.core.worker.saving.state import State
from harness.deprecated.old_calls import only_if
from harness.sampling.order import Order


def init_state(self: State, place: Place, program: Program) -> None:
    """Build a worker's state with an observer of its own."""
    State.__init__(self, place, program, Observer(place, program))


def init_sampler(self: Sampler, place: Place, program: Program, state: State) -> None:
    """Build a worker's sampler with a model watch of its own."""
    Sampler.__init__(self, place, program, state, ModelWatch(place, program))


def init_lockstep(self: Lockstep, ranks: Sequence[int], batches: int, device: torch.device, sees_values: bool) -> None:
    """Keep `sees_values` only for those who read it, since a message now shows whether it has values."""
    Lockstep.__init__(self, ranks, batches, device)
    vars(self)["_sees_values"] = sees_values


sees_values = property(lambda lockstep: vars(lockstep).get("_sees_values", True))


def yield_positions(self: IndexSampler, num_samples: int, batch_size: int) -> Iterator[Span]:
    """Yield the positions of all batches of the budget, without a stop for checkpoints."""
    return IndexSampler.positions(self, num_samples, batch_size, _is_never_due)


@only_if(lambda batch_size: not callable(batch_size))
def yield_epochs(self: IndexSampler, num_samples: int, batch_size: int) -> Iterator[tuple[int, int, int, int]]:
    """Yield (epoch, start in it, position, size) for each batch; each epoch gets at least an empty one."""
    for epoch in IndexSampler.epochs(self, num_samples, _is_never_due):
        batches = self.of_epoch(epoch, num_samples, batch_size)
        yield epoch, *next(batches, (0, 0, 0))
        for batch in batches:
            yield epoch, *batch


def _is_never_due(epochs: float) -> bool:
    return False


def init_order(
    self: Order,
    draw: Callable[[int, int], torch.Tensor],
    epoch_rows: int,
    length: int,
    usual: int,
    part: int,
    device: torch.device,
    paused: Callable[[], AbstractContextManager[None]],
) -> None:
    """Pass `part` on as `block`."""
    Order.__init__(self, draw, epoch_rows, length, usual, block=part, device=device, paused=paused)


def init_memory_use(self: MemoryUse, peak_bytes: int, kept_bytes: int, held_bytes: float, state_bytes: int = 0) -> None:
    """Pass `held_bytes` on as `limit_bytes`."""
    MemoryUse.__init__(self, peak_bytes, kept_bytes, limit_bytes=held_bytes, state_bytes=state_bytes)


def give_advice(self: MemoryUse, ways: Sequence[Saving]) -> str:
    """Pass `ways` on as `savings`."""
    return MemoryUse.advice(self, ways)


def init_search_server(self: SearchServer, worker: Worker, plan: Jobs, initial: torch.Tensor) -> None:
    """Pass `plan` on as `jobs`."""
    SearchServer.__init__(self, worker, plan, initial)
