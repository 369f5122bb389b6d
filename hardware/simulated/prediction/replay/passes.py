"""Replays the passes over micro-batches that an algorithm has declared equal (harness/core/declarations/repeats.py).

The first pass of a step is run, since it gathers parameters and allocates gradients, and so is the last if it differs.
The second is run and recorded once, and then played for all others. Inside a pass that is run, blocks are replayed.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence, Sized
from contextlib import contextmanager
from typing import Any, override

import torch

from hardware.simulated.communication.values import is_fake
from hardware.simulated.prediction.replay.blocks import Blocks
from hardware.simulated.prediction.replay.dry_run import without_python_randomness
from hardware.simulated.prediction.replay.kernel_ends import end_before
from hardware.simulated.prediction.replay.steps import ReplayedSteps
from hardware.simulated.prediction.replay.tape import Tape, TapeRecording
from hardware.simulated.prediction.replay.tensors import Like, storage_key
from harness.core.declarations.repeats import Repeats, StagePasses


class ReplayedPasses(Repeats):
    """The passes of one rank.

    Attributes:
        in_pass: whether a declared pass is running.
        replays_blocks: whether its blocks may be replayed.
        steps: replays whole steps.
    """

    def __init__(self, blocks: Blocks) -> None:
        self.blocks = blocks
        self.player = blocks.player
        self.in_pass = False
        self.replays_blocks = False
        self.replayed = 0  # a number of passes
        self.steps = ReplayedSteps(self.player, blocks.replays)
        self._done = (0, 0.0)  # the finished steps, and the finished fraction of the present one
        self._tapes: dict[Hashable, Tape | str] = {}  # by owner and size of a micro-batch: a tape, or why there is none

    @property
    def steps_done(self) -> float:
        """The steps whose passes are over, with a fraction for the present one."""
        return sum(self._done)

    def advance(self, done_frac: float) -> None:
        """Note that this fraction of the present step's passes is over."""
        finished_steps = self.player.device.memory.steps - 1  # the memory counts the steps that have begun
        self._done = max(self._done, (finished_steps, done_frac))  # progress never goes back

    @override
    def passes[MicroBatch: Sized](
        self, micro_batches: Sequence[MicroBatch], owner: Hashable, last_differs: bool
    ) -> Iterator[MicroBatch]:
        for number, micro_batch in enumerate(micro_batches):
            key = owner, len(micro_batch)
            self.advance(number / len(micro_batches))
            follows_equal_size = number > 0 and len(micro_batch) == len(micro_batches[number - 1])
            is_different_last = last_differs and number == len(micro_batches) - 1
            may_replay = self.blocks.replays and follows_equal_size and not is_different_last
            end_before()  # ends the kernel that is being fused, so that none spans two passes
            if may_replay and isinstance(tape := self._tapes.get(key), Tape):
                self.player.play(tape, is_pass=True)
                self.replayed += 1
            elif may_replay and key not in self._tapes:
                with self.recording() as recording, self.running():
                    yield micro_batch
                tape_or_reason = "it keeps tensors" if recording.tape.net_bytes else recording.tape
                self._tapes[key] = recording.spoiled or tape_or_reason
            else:
                with self.running():
                    yield micro_batch
        self.player.device.memory.sort(self.blocks.modules)  # classifies the memory as weights, gradients and optimizer

    @override
    def stage(self, num_micro_batches: int, splits_backward: bool) -> StagePasses:
        return _ReplayedStage(self, num_micro_batches, splits_backward)

    @override
    def step(self, owner: Hashable, take: Callable[[], object]) -> None:
        self.steps.take(owner, take)
        self.advance(1.0)

    @contextmanager
    def running(self, replays_blocks: bool = True) -> Iterator[None]:
        """Mark a pass, or a part of one, that is run."""
        self.in_pass = True
        self.replays_blocks = replays_blocks
        try:
            yield
            end_before()
        finally:
            self.in_pass = False

    @contextmanager
    def recording(self) -> Iterator[TapeRecording]:
        """Record a pass, or a part of one, while it is run."""
        with self.player.device.recording() as recording, without_python_randomness(recording):
            yield recording


class _ReplayedStage(StagePasses):
    """The passes of a pipeline stage. The parts of a replayed pass return tensors without a graph."""

    def __init__(self, passes: ReplayedPasses, num_micro_batches: int, splits_backward: bool) -> None:
        self._passes = passes
        self._count = num_micro_batches
        self._splits_backward = splits_backward
        self._parts: dict[str, tuple[Tape, Any] | str] = {}  # by part of a pass: (tape, result), or why there is none
        self._replayed: dict[int, bool] = {}  # by micro-batch: its forward part decides whether all parts are replayed

    @override
    def run[Result](self, part: str, micro_batch: int, compute: Callable[[], Result]) -> Result:
        result = self._run(part, micro_batch, compute)
        is_backward = part not in ("forward", "loss")
        if is_backward and micro_batch == self._count - 1:  # the gradients are complete, so classify the memory
            self._passes.player.device.memory.sort(self._passes.blocks.modules)
        return result

    def _run[Result](self, part: str, micro_batch: int, compute: Callable[[], Result]) -> Result:
        """Run a part of the first micro-batch, record it in the second, and play it in later ones if possible."""
        passes = self._passes
        may_replay = passes.blocks.replays and micro_batch > 0
        end_before()
        if part == "forward":
            is_spoiled = any(isinstance(recorded, str) for recorded in self._parts.values())
            is_recorded = "forward" in self._parts and not is_spoiled
            self._replayed[micro_batch] = may_replay and is_recorded
            if self._replayed[micro_batch]:
                passes.replayed += 1
        else:
            passes.advance(micro_batch / self._count)
        if self._replayed[micro_batch]:
            return self._play(part)
        # A split backward pass walks through the graph inside the blocks, which a replayed block does not have.
        with passes.running(replays_blocks=not self._splits_backward):
            if may_replay and part not in self._parts:
                return self._record(part, compute)
            return _compute_and_end_kernel(compute)

    def _record[Result](self, part: str, compute: Callable[[], Result]) -> Result:
        with self._passes.recording() as recording:
            result = _compute_and_end_kernel(compute)
            described = _describe_tensors(result, recording)
        self._parts[part] = recording.spoiled or (recording.tape, described)
        return result

    def _play(self, part: str) -> Any:
        """Play the tape of a part, and return new tensors like those that its recorded run has returned."""
        recorded = self._parts.get(part, "it has not been recorded")
        player = self._passes.player
        if isinstance(recorded, str):
            self._passes.blocks.give_up(f"the {part} part of a stage's pass cannot be replayed: {recorded}")
        assert not isinstance(recorded, str)  # `give_up` does not return
        tape, described_result = recorded
        player.play(tape, is_pass=True)

        def make_tensors(description: Any) -> Any:
            if isinstance(description, Like):
                return player.new(description).requires_grad_(description.requires_grad)
            return None if description is None else tuple(map(make_tensors, description))

        return make_tensors(described_result)


def _compute_and_end_kernel[Result](compute: Callable[[], Result]) -> Result:
    result = compute()
    end_before(result)
    return result


def _describe_tensors(result: Any, recording: TapeRecording) -> Any:
    """Return the descriptions of the tensors in a result, in tuples like its own; None for anything else."""
    if isinstance(result, torch.Tensor):
        if not (is_fake(result) and recording.hand_over(storage_key(result))):
            recording.spoil("the pass returns a tensor that it did not allocate")
            return None
        return Like.of(result)
    if isinstance(result, tuple):
        return tuple(_describe_tensors(part, recording) for part in result)
    return None
