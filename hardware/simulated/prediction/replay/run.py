"""Switches replay on for the ranks of one run.

Replaced, for the threads of these ranks: `nn.Module.__call__`, which finds the blocks of a model, and
`SimulatedGroup._meet` and `MessagePoster.post_on`, through which all collectives and messages go.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from torch import nn
from torch.nn.parallel import DistributedDataParallel

from hardware.simulated.costs.compute import Compute, Roofline
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.prediction.replay.blocks import Blocks, SharedRecordings
from hardware.simulated.prediction.replay.links import ReservedLinks
from hardware.simulated.prediction.replay.passes import ReplayedPasses
from hardware.simulated.prediction.replay.player import Replayer
from hardware.simulated.torch_backend.messages import MessagePoster
from hardware.simulated.torch_backend.process_group import SimulatedGroup
from hardware.simulated.torch_backend.torch_world import current_world
from hardware.simulated.torch_tools.replaced import replaced
from harness.core.declarations.repeats import decided_by
from harness.core.program.program import Program
from harness.environment.importing import rare_full_collections


def can_replay(compute: Compute) -> bool:
    """Return whether a device is an accelerator on which a block costs the same wherever it is in a backward pass."""
    if not isinstance(compute, Roofline):
        return False
    return compute.streams and not (compute.backward_start_s or compute.warm_up_s)


class Replay:
    """The replay of one run.

    Args:
        applies: whether tensors are fake, and `can_replay` holds. If not, nothing is patched.
        replays: whether work is replayed. If not, all work is run, but passes still report progress and memory.
        reserves: whether collectives that are likely to have their links to themselves bypass the network's events.
        rotates: whether ranks within a host also count as symmetric; see `CollapsedLinks.rotate`.

    Attributes:
        ranks: the passes of each simulated rank.
        gave_up: why the run must be repeated without replay; "" if it need not.
    """

    def __init__(self, applies: bool, replays: bool, reserves: bool = True, rotates: bool = True) -> None:
        self.applies = applies
        self._replays = replays
        self._reserves = reserves
        self._rotates = rotates
        self._machine: Machine
        self._libraries: dict[int, SharedRecordings] = {}
        self._thread = threading.local()
        self.ranks: list[ReplayedPasses] = []
        self.gave_up = ""

    def more_careful(self, failure: BaseException | None) -> Replay | None:
        """Return the replay with which the run must be repeated, because an assumption was wrong; else None."""
        if not self.applies or isinstance(failure, KeyboardInterrupt):
            return None
        if self.gave_up:
            return Replay(applies=True, replays=False, rotates=self._rotates)
        if not isinstance(links := self._machine.fabric.links, ReservedLinks):
            return None
        if links.cannot_rotate:  # an exchange has treated the ranks of a host differently
            return Replay(applies=True, replays=self._replays, reserves=self._reserves, rotates=False)
        if not links.were_alone():  # other exchanges have used the links that a collective had reserved
            return Replay(applies=True, replays=True, reserves=False, rotates=self._rotates)
        return None

    def samples_done(self, program: Program) -> int:
        """Return the samples of the finished steps, and those of the present one in proportion to its passes."""
        done = self._machine.counters["samples"]
        if not self.ranks:
            return done
        _, batches = program.preflight.batch_of(0, program.workers(self._machine.num_ranks))
        step_samples = program.algorithm.batch_size * batches
        steps = sum(passes.steps_done for passes in self.ranks) / len(self.ranks)
        return min(program.budget_samples, max(done, int(step_samples * steps)))

    def metrics(self) -> dict[str, int]:
        """Return what was replayed, by key of docs/reference/metrics.md."""
        return {
            "sim/replayed_steps": sum(passes.steps.replayed for passes in self.ranks),
            "sim/replayed_passes": sum(passes.replayed for passes in self.ranks),
            "sim/replayed_blocks": sum(passes.blocks.replayed for passes in self.ranks),
        }

    @contextmanager
    def installed(self, machine: Machine) -> Iterator[None]:
        """Let the ranks of a machine replay until the context ends."""
        self._machine = machine
        if not self.applies:
            yield
            return
        if isinstance(links := machine.fabric.links, ReservedLinks):
            links.reserves = self._replays and self._reserves
            if self._rotates:
                links.rotate()
        original_call = nn.Module.__call__
        original_meet = SimulatedGroup._meet
        original_post = MessagePoster.post_on
        thread = self._thread  # has `passes` only in the threads of ranks; see `of_rank`

        def is_outermost() -> bool:
            passes = getattr(thread, "passes", None)
            return passes is not None and passes.in_pass and passes.blocks.called is None

        def call_outermost(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
            """Call a model in a declared pass, and let its blocks be replayed meanwhile."""
            passes = thread.passes
            blocks = passes.blocks
            blocks.find(module)
            blocks.called = set()  # until it is None again, the calls of submodules are not the outermost
            # The hooks of DDP's reducer hang on autograd's nodes, where a replayed block does not reach them.
            blocks.may_replay = passes.replays_blocks and not isinstance(module, DistributedDataParallel)
            try:
                return original_call(module, *args, **kwargs)
            finally:
                blocks.called = None

        def is_recording() -> bool:
            return hasattr(thread, "passes") and thread.passes.player.device.writing is not None

        def record_meet(group: SimulatedGroup, /, *args: Any, **kwargs: Any) -> Any:
            return thread.passes.player.meet(original_meet, group, *args, **kwargs)

        def record_post(messages: MessagePoster, /, *args: Any) -> Any:
            return thread.passes.player.post(original_post, messages, *args)

        with (  # a replacement is called only while its condition holds in the calling thread
            replaced(MessagePoster, {"post_on": record_post}, is_recording),
            replaced(nn.Module, {"__call__": call_outermost}, is_outermost),
            replaced(SimulatedGroup, {"_meet": record_meet}, is_recording),
            rare_full_collections(),  # hosts queue whole steps ahead of their devices, so many objects are alive
        ):
            yield

    @contextmanager
    def of_rank(self, rank: int) -> Iterator[None]:
        """Let the calling thread's rank replay until the context ends. Equal devices share recordings."""
        if not self.applies:
            yield
            return
        library = self._libraries.setdefault(id(self._machine.compute_of(rank)), SharedRecordings())
        player = Replayer(rank, current_world(), self._reserves)
        passes = ReplayedPasses(Blocks(player, library, self._give_up, self._replays))
        self.ranks.append(passes)
        self._thread.passes = passes
        try:
            with decided_by(passes):
                yield
        finally:
            del self._thread.passes

    def _give_up(self, reason: str) -> NoReturn:
        self.gave_up = reason
        self._machine.engine.fail(f"replay has given up: {reason}")
