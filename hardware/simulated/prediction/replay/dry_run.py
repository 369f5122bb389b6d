"""Records the forward and the backward pass of a block on an input of its own, off the clock.

In a real pass, code outside the block decides how long its input, its output and their gradients live, and where the
gradients of its parameters go. So the backward pass is recorded as several tapes. At each *handover* between two of
them, the player releases such a tensor or accumulates a gradient. Weak references show when a release is due.

The graph of a dry run is `anchor -> _Ends -> block -> _Ends -> end`. The first and the last are scalars, so that only
the block keeps its input, its output and their gradients alive. A `Like` describes a tensor without keeping it.
"""

import random
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal, override

import numpy as np
import torch

from hardware.simulated.communication.values import is_fake
from hardware.simulated.prediction.replay import watchers
from hardware.simulated.prediction.replay.kernel_ends import end_before, matmul_s
from hardware.simulated.prediction.replay.player import Replayer
from hardware.simulated.prediction.replay.tape import NotRepeatable, Tape, TapeRecording
from hardware.simulated.prediction.replay.tensors import Like, storage_key

# A tensor that the block no longer needs: its n-th input, its output, or the output's gradient.
Release = int | Literal["output", "gradient"]
# What happens between two tapes: a release, or a gradient is complete (parameter's number, gradient, `matmul_s`).
Handover = Release | tuple[int, Like, float | None]


@dataclass(eq=False)
class BlockPass:
    """The recorded passes of a block.

    Attributes:
        saves: the inputs, and perhaps "output", that the backward pass needs.
        backward: the tapes of the backward pass, each with the handover that follows it, or None.
        gradient: the gradient of the output, as recorded.
        input_gradient: None if the input gets none.
        collected_bytes: the bytes that the forward pass keeps besides its output, as watchers.py measures them.
    """

    forward: Tape
    output: Like
    saves: set[Release] = field(default_factory=set)
    backward: list[tuple[Tape, Handover | None]] = field(default_factory=list)
    gradient: Like | None = None
    input_gradient: Like | None = None
    collected_bytes: int = 0


class DryRun:
    """Makes one recording of a block. Its `end_before` calls end fused kernels where tapes end (kernel_ends.py)."""

    def __init__(self, player: Replayer) -> None:
        self._player = player
        self._watched = dict[Release, weakref.ref]()  # the storages whose release cuts the tape
        self._found: BlockPass | None = None  # the result, set only while the backward pass is being recorded
        self._recording: TapeRecording

    def record(
        self, forward: Callable[..., Any], likes: Sequence[Like], parameters: Sequence[torch.Tensor]
    ) -> BlockPass:
        """Record both passes of a block. Its `forward` takes the tensors that `likes` describe.

        Only the first of these tensors may need a gradient.

        Raises:
            NotRepeatable: if the passes leave a tensor behind, or do what a tape cannot hold.
        """
        first_input = likes[0]
        scalar = first_input._replace(dtype=torch.float32, shape=torch.Size(), stride=(), storage_bytes=4, offset=0)
        anchor = scalar.new()  # the leaf at which the dry run's graph begins
        anchor.requires_grad_(first_input.requires_grad)
        with (
            self._player.device.recording(is_dry_run=True) as self._recording,
            without_python_randomness(self._recording),
        ):
            try:
                recorded, end = self._record_forward(forward, likes, anchor)
                if end is not None:
                    self._found = recorded
                    self._record_backward(end, [anchor] if first_input.requires_grad else [], parameters)
            finally:
                end_before()
                self._cut_tape(None)  # no handover follows the last tape
                self._found = None
            if self._recording.made:  # storages that the passes have allocated still exist
                raise NotRepeatable("it keeps tensors")
        return recorded

    def _record_forward(
        self, forward: Callable[..., Any], likes: Sequence[Like], anchor: torch.Tensor
    ) -> tuple[BlockPass, Any]:
        """Record the forward pass. Also return the scalar at which the backward pass begins; None if there is none."""
        first_input = _Ends.apply(anchor, partial(self._make_watched_tensor, 0, likes[0]), self._note_input_gradient)
        version = first_input._version  # changes if the block writes to its input
        recording = self._recording
        before_bytes = watchers.collected_bytes()
        output = forward(  # no variable may hold the other inputs, which would keep them alive
            first_input, *[self._make_watched_tensor(number, layout) for number, layout in enumerate(likes) if number]
        )
        end_before(output)
        if not is_fake(output) or output._is_view() or first_input._version != version:
            raise NotRepeatable("it returns no new tensor, or changes its input")
        if torch.is_autocast_enabled("cpu") and torch.is_autocast_cache_enabled():
            held_bytes = recording.tape.net_bytes
            torch.clear_autocast_cache()
            if recording.tape.net_bytes != held_bytes:
                raise NotRepeatable("autocast keeps its weights")
        self._hand_over(output)
        recorded = BlockPass(recording.tape, Like.of(output))

        # Prepare the backward pass. The memory changes meanwhile go onto a tape that is thrown away.
        recording.tape = Tape()
        recorded.collected_bytes = max(0, watchers.collected_bytes() - before_bytes - recorded.output.storage_bytes)
        self._watched["output"] = weakref.ref(output.untyped_storage(), lambda _: self._cut_tape("output"))
        end = None
        if output.requires_grad:
            dense = torch.empty(output.shape, dtype=output.dtype, device="meta")  # assume a contiguous gradient
            recorded.gradient = recorded.output._replace(stride=dense.stride(), offset=0, storage_bytes=dense.nbytes)
            make_scalar = Like.of(anchor).new
            make_gradient = partial(self._make_watched_tensor, "gradient", recorded.gradient)
            end = _Ends.apply(output, make_scalar, partial(_make_ignoring_gradient, make_gradient))
        del first_input, output  # a watched storage that survives this was saved for the backward pass
        recorded.saves = {name for name, storage in self._watched.items() if storage() is not None}
        recording.tape = Tape()  # the first tape of the backward pass
        return recorded, end

    def _record_backward(
        self, end: torch.Tensor, anchors: list[torch.Tensor], parameters: Sequence[torch.Tensor]
    ) -> None:
        """Go backward from `end` without changing any `.grad`. Hooks and weak references cut the tape meanwhile."""
        hooks = []
        for number, parameter in enumerate(parameters):
            hooks.append(parameter.register_hook(partial(self._note_parameter_gradient, number)))
        try:
            with torch.autocast("cpu", enabled=False):
                torch.autograd.grad(end, [*anchors, *parameters], Like.of(end).new(), allow_unused=True)
        finally:
            for hook in hooks:
                hook.remove()

    def _make_watched_tensor(self, name: Release, layout: Like) -> torch.Tensor:
        """Return a new tensor that the tape does not count. The tape is cut when the tensor is freed."""
        tensor = layout.new()
        self._player.device.memory.seen(tensor)  # so that an operator that returns it does not allocate it
        self._recording.hand_over(storage_key(tensor))
        self._recording.tape.peak_bytes = 0  # `hand_over` has corrected only the net bytes
        self._watched[name] = weakref.ref(tensor.untyped_storage(), lambda _: self._cut_tape(name))
        return tensor

    def _note_parameter_gradient(self, number: int, gradient: torch.Tensor | None) -> None:
        if gradient is not None:
            self._hand_over(gradient)
            self._cut_tape((number, Like.of(gradient), matmul_s(gradient)))

    def _note_input_gradient(self, gradient: torch.Tensor | None) -> None:
        if gradient is not None and self._found is not None:
            self._hand_over(gradient)
            self._found.input_gradient = Like.of(gradient)

    def _hand_over(self, tensor: torch.Tensor) -> None:
        """Take a result of the block off the tape's memory, since the player makes a new tensor in its place."""
        end_before(tensor)
        if not self._recording.hand_over(storage_key(tensor)):
            raise NotRepeatable("the block returns a tensor that it did not allocate, or one tensor twice")

    def _cut_tape(self, handover: Handover | None) -> None:
        """During the backward pass, end the present tape with a handover and begin the next one."""
        if self._found is not None:
            self._found.backward.append((self._recording.tape, handover))
            self._recording.tape = Tape()


@contextmanager
def without_python_randomness(recording: TapeRecording) -> Iterator[None]:
    """Spoil a recording if its work draws from the generators of Python or NumPy, whose numbers may steer it."""
    python_state = random.getstate()
    numpy_state: Any = np.random.get_state()
    yield
    _, keys, position, *_ = np.random.get_state()
    if python_state != random.getstate() or position != numpy_state[2] or not np.array_equal(keys, numpy_state[1]):
        if recording.is_dry_run:
            random.setstate(python_state)
            np.random.set_state(numpy_state)
        recording.spoil("it draws random numbers in Python")


def _make_ignoring_gradient(make: Callable[[], torch.Tensor], _: object) -> torch.Tensor:
    return make()


class _Ends(torch.autograd.Function):
    """An end of a dry run's graph. Forward it returns `make()`, and backward `back(gradient)`. It saves no tensor."""

    @staticmethod
    @override
    def forward(
        ctx: Any, _: torch.Tensor, make: Callable[[], torch.Tensor], back: Callable[[Any], Any]
    ) -> torch.Tensor:
        ctx.back = back
        ctx.set_materialize_grads(False)
        return make()

    @staticmethod
    @override
    def backward(ctx: Any, gradient: torch.Tensor | None) -> tuple[torch.Tensor | None, None, None]:
        return ctx.back(gradient), None, None
