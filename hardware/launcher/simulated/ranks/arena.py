"""The shared memory through which a rank exchanges tensors with the launcher.

A tensor is copied into the arena when its operation begins, and out of it as soon as the rank learns that the result is
ready. In between the launcher works on it in place.
"""

import ctypes
import marshal
import math
import mmap
import pickle
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

import torch

from hardware.launcher.simulated.fake import values
from hardware.simulated.communication.values import MADE_UP, is_fake
from harness.environment.torch_private import FakeTensorMode, _disable_current_modes
from harness.errors import UserError

SIZE_BYTES = 2**34  # address space of each rank; memory is taken as it is touched
_NORESERVE = 0x4000  # Linux: memory that is never touched is not counted
_NOTE_BYTES = 2**16  # at the beginning of the arena, for a note on how the rank ended
_LENGTH_BYTES = 8
_SMALLEST_BYTES = 64
_KEPT = 10_000  # the most views of a rank's tensors that the launcher remembers
_DTYPES = list(dict.fromkeys(member for member in vars(torch).values() if isinstance(member, torch.dtype)))
_NUMBERS = {dtype: number for number, dtype in enumerate(_DTYPES)}  # messages carry a dtype as its index

# (offset in the arena or -1 if it has no values, dtype, shape, whether its values are made up), or a pickled sparse
# tensor. Tensors lack values or have made-up ones ("placeholders") under `--fake`; see `fake/values.py`.
Spec = tuple[int, int, tuple[int, ...], bool] | bytes


def shared_memory() -> mmap.mmap:
    """Return new memory that processes forked from now on share."""
    try:
        return mmap.mmap(-1, SIZE_BYTES, flags=mmap.MAP_SHARED | mmap.MAP_ANONYMOUS | _NORESERVE)
    except OSError as error:
        raise UserError(
            f"the launcher cannot reserve {SIZE_BYTES >> 30} GiB of address space for each rank ({error.strerror}): "
            "run it with `ulimit -v unlimited`, on a system whose vm.overcommit_memory is not 2"
        ) from error


def leave_note(memory: mmap.mmap, note: Any) -> None:
    """Write how a rank ended to the beginning of its arena, where the launcher finds it after the rank has gone."""
    data = marshal.dumps(note)
    memory[_LENGTH_BYTES : _LENGTH_BYTES + len(data)] = data
    memory[:_LENGTH_BYTES] = len(data).to_bytes(_LENGTH_BYTES, "little")


def read_note(memory: mmap.mmap) -> Any:
    """Return the note that a rank has left in its arena, or None."""
    size_bytes = int.from_bytes(memory[:_LENGTH_BYTES], "little")
    return marshal.loads(memory[_LENGTH_BYTES : _LENGTH_BYTES + size_bytes]) if size_bytes else None


class Arena:
    """The rank's allocator for the arena. The size of each piece is a power of 2.

    Args:
        is_fake: whether tensors may lack values, as under `--fake`.
    """

    def __init__(self, memory: mmap.mmap, is_fake: bool = False) -> None:
        self.is_fake = is_fake
        self.memory = memory
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        self._end = _NOTE_BYTES  # the offset from which the arena has never been used
        self._free: dict[int, list[int]] = defaultdict(list)  # the offsets of freed pieces, by their size

    def take(self, size_bytes: int) -> int:
        """Return the offset of a free piece."""
        piece_bytes = _round_up_bytes(size_bytes)
        if free := self._free[piece_bytes]:
            return free.pop()
        offset, self._end = self._end, self._end + piece_bytes
        if self._end > SIZE_BYTES:
            raise MemoryError(
                f"a rank has more than {SIZE_BYTES >> 30} GiB of communication in flight: wait for some of it"
            )
        return offset

    def give_back(self, offset: int, size_bytes: int) -> None:
        """Free a piece."""
        self._free[_round_up_bytes(size_bytes)].append(offset)

    def copy(self, tensor: torch.Tensor, offset: int, into: bool) -> None:
        """Copy a tensor into the arena, or out of it, at no virtual time."""
        if tensor.is_contiguous() and not (tensor.is_conj() or tensor.is_neg()):
            if into:
                ctypes.memmove(self._address + offset, tensor.data_ptr(), tensor.nbytes)
            else:
                ctypes.memmove(tensor.data_ptr(), self._address + offset, tensor.nbytes)
            return
        with _disable_current_modes(), torch.no_grad():
            view = _make_view(self.memory, offset, tensor.dtype, tensor.shape)
            if into:
                view.copy_(tensor)
            else:
                tensor.data.copy_(view)


class ArenaParcel:
    """The tensors of one operation of a rank, in its arena.

    Args:
        given: tensors whose values the operation reads.
        got: tensors that it writes.
        shown: tensors of which it needs dtype and shape alone.

    Attributes:
        specs: the `Spec` of each tensor, which tells the launcher where to find it. Each tensor occurs once.
    """

    def __init__(
        self, arena: Arena, given: Sequence[torch.Tensor], got: Sequence[torch.Tensor], shown: Sequence[torch.Tensor]
    ) -> None:
        self._arena = arena
        self._tensors: list[torch.Tensor] = []
        self._places: dict[int, int] = {}  # each tensor's position in `specs`, by its id
        self._got = {id(tensor) for tensor in got}  # the ids of the tensors that the operation writes
        self.specs: list[Spec] = []
        self._has_values = not (arena.is_fake and values.UNWRITTEN in map(values.state, (*given, *got)))
        for tensors, is_read in ((given, True), (got, False), (shown, False)):
            for tensor in tensors:
                if id(tensor) not in self._places:
                    self._places[id(tensor)] = len(self._tensors)
                    self._tensors.append(tensor)
                    self.specs.append(spec := self._make_spec(tensor))
                    has_piece = isinstance(spec, tuple) and spec[0] >= 0 and tensor.nbytes > 0  # of the arena
                    if is_read and has_piece:
                        arena.copy(tensor, offset=spec[0], into=True)

    def places(self, tensors: Iterable[torch.Tensor]) -> list[int]:
        """Return the positions of these tensors in `specs`."""
        return [self._places[id(tensor)] for tensor in tensors]

    def unpack(self, sparse: dict[int, bytes] | None, is_made_up: bool = False) -> None:
        """Copy out what the operation has written, and free the memory.

        Args:
            sparse: pickled sparse tensors that the operation has written, by their position in `specs`; None if it has
                written nothing, because the tensors of one of its ranks have no values.
            is_made_up: whether one of its ranks has given placeholders.
        """
        for place, (spec, tensor) in enumerate(zip(self.specs, self._tensors, strict=True)):
            is_output = id(tensor) in self._got
            has_result = is_output and sparse is not None
            if is_output and not has_result and self._arena.is_fake:
                with _disable_current_modes():
                    values.skipped(tensor)
            elif is_output and is_made_up:
                values.mark(tensor, values.STAND_IN)
            if isinstance(spec, bytes):  # a sparse tensor, whose values travel in messages and not through the arena
                if is_output and sparse is not None:
                    with _disable_current_modes(), torch.no_grad():
                        tensor.copy_(pickle.loads(sparse[place]))
            elif spec[0] >= 0 and tensor.nbytes:  # it has a piece of the arena, at the offset `spec[0]`
                if has_result:
                    self._arena.copy(tensor, spec[0], into=False)
                self._arena.give_back(spec[0], tensor.nbytes)
        self._tensors.clear()

    def _make_spec(self, tensor: torch.Tensor) -> Spec:
        """Describe a tensor for the launcher, and reserve a piece of the arena if it has values."""
        if tensor.layout is not torch.strided:
            with _disable_current_modes():
                return pickle.dumps(tensor.detach())
        offset = -1
        if self._has_values and not is_fake(tensor):
            offset = self._arena.take(tensor.nbytes) if tensor.nbytes else 0
        is_made_up = self._arena.is_fake and values.state(tensor) != values.TRUE
        return offset, _NUMBERS[tensor.dtype], tuple(tensor.shape), is_made_up


class Views:
    """The launcher's view of the arena: makes tensors from the descriptions that a rank sends."""

    def __init__(self, memory: mmap.mmap) -> None:
        self._memory = memory
        self._known: dict[Spec, torch.Tensor] = {}

    def tensor(self, spec: Spec) -> torch.Tensor:
        """Return the tensor that a rank has described, in the shared memory."""
        if isinstance(spec, bytes):
            return pickle.loads(spec)
        tensor = self._known.get(spec)
        if tensor is None:
            if len(self._known) >= _KEPT:
                self._known.clear()
            offset, number, shape, is_made_up = spec
            if offset < 0:
                with FakeTensorMode():
                    tensor = torch.empty(shape, dtype=_DTYPES[number])
            else:
                tensor = _make_view(self._memory, offset, _DTYPES[number], shape)
            setattr(tensor, MADE_UP, is_made_up)
            self._known[spec] = tensor
        return tensor

    def close(self) -> None:
        """Drop all tensors, so that the memory can be freed."""
        self._known.clear()


def _make_view(memory: mmap.mmap, offset: int, dtype: torch.dtype, shape: Sequence[int]) -> torch.Tensor:
    count = math.prod(shape)
    if not count:
        return torch.empty(shape, dtype=dtype)
    return torch.frombuffer(memory, dtype=dtype, count=count, offset=offset).view(shape)


def _round_up_bytes(size_bytes: int) -> int:
    return max(_SMALLEST_BYTES, 1 << (size_bytes - 1).bit_length())
