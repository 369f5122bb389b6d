"""The values that collectives compute from the calls of all ranks; reductions fold from rank 0 upwards."""
# mypy: disable-error-code="attr-defined"

from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple, cast

import torch
from torch.distributed import ReduceOp

from harness.environment.torch_private import FakeTensor, _DisableTorchDispatch, unset_fake_temporarily
from harness.errors import WorkerFailed

_PLAIN = {torch.Tensor, torch.nn.Parameter}  # the types of tensors that do not need Python's dispatch
MADE_UP = "is_made_up"  # an attribute of tensors: whether they hold placeholders of `twinclock launch --fake`


@dataclass(slots=True, eq=False)
class RankCall:
    """One rank's call of a collective, with its tensors.

    Args:
        operation: its name with its parameters, such as "all_reduce(SUM)"; if it differs between ranks, the program is
            wrong.
        matched: tensors whose dtypes and shapes must be equal on all ranks.
        inputs: the tensors that this rank gives.
        outputs: the tensors that this rank gets.
        gives: whether other ranks get its inputs. It is False for the receivers of a broadcast, and for the root of a
            reduce or gather.
        factor: a number, or a tensor of one, by which its inputs are multiplied before they are reduced; None for 1.
        targets: the receiver of each rank, for an all-to-all in which each rank sends to only one other.

    Attributes:
        place: the place of the call in the user's code, if it is recorded.
    """

    operation: str
    matched: Sequence[torch.Tensor] = ()
    inputs: Sequence[torch.Tensor] = ()
    outputs: Sequence[torch.Tensor] = ()
    gives: bool = True
    factor: float | torch.Tensor | None = None
    targets: tuple[int, ...] | None = None
    place: object = field(default="", init=False)

    @property
    def sent_bytes(self) -> int:
        """The payload that this rank gives to others, whatever the plan does with it."""
        if not self.gives:
            return 0
        return sum([nbytes(tensor) for tensor in self.inputs])

    @property
    def is_fake(self) -> bool:
        """Whether its tensors have no values."""
        return any(is_fake(tensor) for tensor in (*self.inputs[:1], *self.outputs[:1]))

    def multiple(self, place: int) -> torch.Tensor:
        """Return the input at an index, multiplied by the factor."""
        return self.inputs[place] if self.factor is None else self.inputs[place] * self.factor

    def agrees(self, other: RankCall) -> bool:
        """Return whether both are the same call."""
        if self.operation != other.operation or len(self.matched) != len(other.matched):
            return False
        pairs = zip(self.matched, other.matched, strict=True)
        return all([tensor.dtype == twin.dtype and tensor.shape == twin.shape for tensor, twin in pairs])

    def __str__(self) -> str:
        """Return a description such as "all_reduce(SUM) of float32[3]"."""
        return f"{self.operation} of {', '.join(map(described, self.matched))}" if self.matched else self.operation


def described(tensor: torch.Tensor) -> str:
    """Return a tensor's dtype and shape, such as "float32[2, 3]"."""
    return f"{_name_dtype(tensor.dtype)}{list(tensor.shape)}"


@cache
def _name_dtype(dtype: torch.dtype) -> str:
    return str(dtype).removeprefix("torch.")


def unwatched(tensors: Iterable[torch.Tensor]) -> AbstractContextManager[object]:
    """Return a context for moving the values of these tensors, whatever dispatch modes the calling thread has.

    Fake mode is off in it. Other modes are off too unless a tensor is of a subclass, which may need Python's dispatch.
    """
    return _DisableTorchDispatch() if _PLAIN.issuperset(map(type, tensors)) else unset_fake_temporarily()


def is_fake(tensor: torch.Tensor) -> bool:
    """Return whether a tensor has no values."""
    return isinstance(tensor, FakeTensor)


def nbytes(tensor: torch.Tensor) -> int:
    """Return the bytes of a tensor's values; for a sparse tensor, with those of its indices."""
    if tensor.layout is torch.strided:
        return tensor.nbytes
    return tensor._indices().nbytes + tensor._values().nbytes


class ReductionKind(NamedTuple):
    """A kind of reduction.

    Args:
        name: torch's name.
        fold: adds its second argument to its first, in place.
        mean: whether the sum is divided by the number of tensors.
        bitwise: whether it exists only for integers and booleans.
    """

    name: str
    fold: Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
    mean: bool = False
    bitwise: bool = False


REDUCTIONS: dict[ReduceOp.RedOpType, ReductionKind] = {
    ReduceOp.SUM: ReductionKind("SUM", torch.Tensor.add_),
    ReduceOp.AVG: ReductionKind("AVG", torch.Tensor.add_, mean=True),
    ReduceOp.PRODUCT: ReductionKind("PRODUCT", torch.Tensor.mul_),
    ReduceOp.MIN: ReductionKind("MIN", lambda a, b: torch.minimum(a, b, out=a)),
    ReduceOp.MAX: ReductionKind("MAX", lambda a, b: torch.maximum(a, b, out=a)),
    ReduceOp.BAND: ReductionKind("BAND", torch.Tensor.bitwise_and_, bitwise=True),
    ReduceOp.BOR: ReductionKind("BOR", torch.Tensor.bitwise_or_, bitwise=True),
    ReduceOp.BXOR: ReductionKind("BXOR", torch.Tensor.bitwise_xor_, bitwise=True),
    ReduceOp.PREMUL_SUM: ReductionKind("PREMUL_SUM", torch.Tensor.add_),
}


def reduction(op: ReduceOp) -> ReductionKind:
    """Return the reduction for torch's object."""
    return REDUCTIONS[op.op]


def factor(op: ReduceOp) -> float | torch.Tensor | None:
    """Return the factor by which a `PREMUL_SUM` multiplies this rank's inputs; None for other reductions."""
    return cast(tuple, op.__getstate__())[1] if op.op == ReduceOp.PREMUL_SUM else None


def all_reduce(calls: Sequence[RankCall], by: ReductionKind) -> None:
    """Set every output to the reduction of the inputs with its index."""
    for index in range(len(calls[0].inputs)):
        reduced = _reduce_tensors([call.multiple(index) for call in calls], by)
        for call in calls:
            _fill([call.outputs[index]], [reduced])


def all_reduce_sparse(calls: Sequence[RankCall]) -> None:
    """Set every output to the sum of the inputs, with the indices of all of them."""
    total = calls[0].inputs[0].detach()
    for call in calls[1:]:
        total = total + call.inputs[0].detach()
    total = total.coalesce()
    for call in calls:
        call.outputs[0].copy_(total)  # other views, such as `data`, would keep their own indices


def reduce(calls: Sequence[RankCall], by: ReductionKind, root: int) -> None:
    """Set the root's outputs to the reductions."""
    _fill(calls[root].outputs, [_reduce_tensors([call.multiple(0) for call in calls], by)])


def broadcast(calls: Sequence[RankCall], root: int) -> None:
    """Set every output to the root's input."""
    for rank, call in enumerate(calls):
        if rank != root:
            _fill(call.outputs, calls[root].inputs)


def all_gather(calls: Sequence[RankCall]) -> None:
    """Set the outputs of every rank to the first inputs of all ranks, then to their second inputs, and so on."""
    for call in calls:
        _fill(call.outputs, [other.inputs[index] for index in range(len(call.inputs)) for other in calls])


def gather(calls: Sequence[RankCall], root: int) -> None:
    """Set the root's i-th output to the input of rank i."""
    _fill(calls[root].outputs, [call.inputs[0] for call in calls])


def scatter(calls: Sequence[RankCall], root: int) -> None:
    """Set the output of rank i to the root's i-th input."""
    for rank, call in enumerate(calls):
        _fill(call.outputs, [calls[root].inputs[rank]])


def reduce_scatter(calls: Sequence[RankCall], by: ReductionKind) -> None:
    """Set each output of rank i to the reduction of all ranks' i-th parts of the corresponding tensor."""
    for rank, call in enumerate(calls):
        reduced = []
        for index in range(rank, len(call.inputs), len(calls)):  # the inputs list one part per rank, tensor by tensor
            reduced.append(_reduce_tensors([other.multiple(index) for other in calls], by))
        _fill(call.outputs, reduced)


def all_to_all(calls: Sequence[RankCall]) -> None:
    """Set the j-th output of rank i to the i-th input of rank j.

    Raises:
        WorkerFailed: if they differ in size.
    """
    for rank, call in enumerate(calls):
        for source, other in enumerate(calls):
            sent = other.inputs[rank].numel()
            expected = call.outputs[source].numel()
            if sent != expected:
                raise WorkerFailed(
                    f"ranks disagree on {call}: rank {source} of the group sends {sent} elements to rank {rank}"
                    f"{other.place}; that expects {expected}{call.place}"
                )
        _fill(call.outputs, [other.inputs[rank] for other in calls])


def permute(calls: Sequence[RankCall]) -> None:
    """Set the output of each rank's target to its input."""
    for call, target in zip(calls, calls[0].targets or (), strict=True):
        _fill(calls[target].outputs, call.inputs)


def nothing(calls: Sequence[RankCall]) -> None:
    """Do nothing: a barrier moves no values."""


def _reduce_tensors(tensors: Sequence[torch.Tensor], by: ReductionKind) -> torch.Tensor:
    reduced = tensors[0].detach().clone()
    for tensor in tensors[1:]:
        by.fold(reduced, tensor)
    if not by.mean:
        return reduced
    rounding = None if reduced.is_floating_point() or reduced.is_complex() else "trunc"  # as NCCL's
    return reduced.div_(len(tensors), rounding_mode=rounding)


def _fill(targets: Sequence[torch.Tensor], sources: Sequence[torch.Tensor]) -> None:
    for target, source in zip(targets, sources, strict=True):
        # written through `data`, as autograd does not notice the writes of a communication library either
        target.data.copy_(source if source.shape == target.shape else source.reshape(target.shape))
