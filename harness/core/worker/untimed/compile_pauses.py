"""Stops the clocks of all real workers while `torch.compile` compiles in any of them.

Torch compiles a function at its first call, and again for new shapes, as in a short last batch. The run's final times
leave out the compilations of all ranks (hardware/real/timing/breakdown.py). So that nobody trains for free meanwhile,
the other workers wait after their step.

A worker that is blocked in a collective, or the next stage of a pipeline, cannot tell a compilation from communication.
So a worker publishes when it has compiled, and the others take that time off their own clocks afterwards.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

from harness.core.contract.place import Place
from harness.core.measuring.measures import Conclusion
from harness.environment import torch_private

_POLL_S = 0.002  # the seconds between two checks whether the peers have compiled
_LOOKS_APART = 200  # a look at the counters may query another host, so the next waits for this many of its durations


class CompilePauses:
    """The times at which a worker and its peers have compiled.

    Args:
        peers: the ranks of the other workers.

    Attributes:
        has_compiled: whether this worker has compiled. Until then it does not look at the others, which costs time.
    """

    def __init__(self, place: Place, peers: Sequence[int]) -> None:
        self._place = place
        self._peers = peers
        self.has_compiled = False
        self._spans_s: list[tuple[float, float]] = []  # the begin and the end of each of this worker's compilations
        self._taken_off: dict[int, int] = {}  # by rank, the number of its compilations that are off this clock
        self._count = 0  # the compilations of all ranks at the last `catch_up`
        self._next_look_s = 0.0

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Run a block in which each compilation of this process is `compiling`. A process has only one such worker."""
        if "torch._dynamo" not in sys.modules or torch_private.missing("compiled blocks"):
            yield
            return
        handler = torch_private.callback_handler
        with ExitStack() as pause:  # torch's start callback enters `compiling` on it, and its end callback closes it
            on_start = handler.register_start_callback(lambda _: pause.enter_context(self.compiling()))
            on_end = handler.register_end_callback(lambda _: pause.close())
            try:
                yield
            finally:
                with suppress(ValueError):  # `torch.compiler.reset` has removed them already
                    handler.remove_start_callback(on_start)
                    handler.remove_end_callback(on_end)

    @contextmanager
    def compiling(self) -> Iterator[None]:
        """Stop the run's clock for a block, and tell the peers at its begin and its end."""
        place = self._place
        with place.clock.paused_for_all():
            begin_s = place.clock.read_elapsed_s()
            place.add("compiling", 1)
            try:
                yield
            finally:
                self._spans_s.append((begin_s, place.clock.read_elapsed_s()))
                place.put_value(f"compilations of {place.rank}", self._spans_s)
                place.add("compilations", 1)
                place.add("compiling", -1)
        self.has_compiled = True
        self._next_look_s = 0.0
        if place.rank == 0:
            place.measures["time/compile_s"] = Conclusion(sum(end_s - begin_s for begin_s, end_s in self._spans_s))

    def wait_for_peers(self) -> None:
        """Wait until no worker compiles, and then call `catch_up`; do nothing if that has just been done."""
        place = self._place
        begin_s = place.clock.read_elapsed_s()
        if not self._peers or begin_s < self._next_look_s:
            return
        is_compiling = place.add("compiling", 0) > 0
        look_s = place.clock.read_elapsed_s() - begin_s
        if is_compiling:
            with place.clock.paused():
                while place.add("compiling", 0):
                    time.sleep(_POLL_S)
        self.catch_up()
        self._next_look_s = place.clock.read_elapsed_s() + _LOOKS_APART * look_s

    def catch_up(self) -> None:
        """Take the compilations that the peers have finished off this worker's clock."""
        count = self._place.add("compilations", 0)
        if count > self._count:
            for rank in self._peers:
                spans_s = self._place.get_value(f"compilations of {rank}") or []
                for begin_s, end_s in spans_s[self._taken_off.get(rank, 0) :]:
                    self._place.clock.pause_afterwards(begin_s, end_s)
                self._taken_off[rank] = len(spans_s)
        self._count = count
