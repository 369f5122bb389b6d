"""Refuses arguments that torch refuses, at the call, on the rank that passes them, with the same kind of exception.

That is a RuntimeError, unless the docstring of a check names another one.
"""

from collections.abc import Sequence

import torch

from hardware.simulated.communication.values import ReductionKind, described

Tensor = torch.Tensor
EVERYWHERE = frozenset({"SUM", "PRODUCT", "MIN", "MAX"})  # reductions that every library has, for every dtype
# GENERATE_ALL_TYPES in torch's ProcessGroupGlooDetail.hpp; complex numbers are pairs of real ones
GLOO_DTYPES = frozenset({torch.float32, torch.float64, torch.float16, torch.bfloat16})
GLOO_DTYPES |= {torch.complex64, torch.complex128, torch.int8, torch.uint8, torch.int32, torch.int64, torch.bool}
_DENSE = frozenset({"all_reduce", "reduce", "broadcast"})  # gloo sends all memory from the first element on
_CONTIGUOUS = frozenset({"scatter", "reduce_scatter"})  # gloo reads the elements in the order of their memory


def check_root(operation: str, root: int, num_ranks: int) -> None:
    """Require a root that is a rank of the group."""
    if not 0 <= root < num_ranks:
        raise RuntimeError(f"{operation}: invalid root rank {root}: the group has ranks 0 to {num_ranks - 1}")


def check_peer(peer: int | None, tag: int, num_ranks: int) -> None:
    """Require a message's peer to be a rank of the group, or None for any sender, and its tag not to be negative."""
    if peer is not None and not 0 <= peer < num_ranks:
        raise RuntimeError(f"there is no rank {peer} to send to or receive from: the group has {num_ranks}")
    if tag < 0:
        raise RuntimeError(f"Tag must be nonnegative, got {tag}")


def check_reduction(by: ReductionKind, tensors: Sequence[Tensor], library: str) -> None:
    """Require a reduction that exists for these tensors and in this library.

    Raises:
        RuntimeError, ValueError: if it does not exist, of the kind that torch raises.
    """
    if by.name == "PREMUL_SUM" and library != "nccl":
        raise RuntimeError(f"Cannot use ReduceOp.PREMUL_SUM with {library}: only nccl has it")
    if by.bitwise and library == "nccl":
        raise ValueError(f"Cannot use ReduceOp.{by.name} with NCCL, which has no bitwise reductions: use a gloo group")
    for tensor in tensors:
        fractional = tensor.is_floating_point() or tensor.is_complex()
        if by.bitwise and fractional:
            raise RuntimeError(f"Cannot use ReduceOp.{by.name} with non-integral dtype, got {described(tensor)}")
        if by.mean and not fractional and library != "nccl":
            raise RuntimeError(f"Cannot use ReduceOp.{by.name} with {library} and integers, got {described(tensor)}")


def check_sparse(by: ReductionKind, tensors: Sequence[Tensor], library: str) -> None:
    """Require the only reduction of sparse tensors that exists: gloo's sum, one tensor at a time."""
    if library != "gloo":
        raise RuntimeError(f"all_reduce of sparse tensors must be made by gloo, got {library}: make them dense")
    if by.name != "SUM" or len(tensors) != 1 or tensors[0].layout != torch.sparse_coo:
        words = ", ".join(map(described, tensors))
        rule = "must be ReduceOp.SUM of one COO tensor"
        raise RuntimeError(f"all_reduce of sparse tensors {rule}, got {by.name} of {words}")


def check_memory(operation: str, tensor: Tensor, library: str) -> None:
    """Refuse a tensor that the real library would refuse, or whose elements it would silently misread.

    Raises:
        RuntimeError: if gloo has no such dtype, or would misread the tensor.
        ValueError: if NCCL would refuse the tensor.
    """
    if library == "gloo" and tensor.dtype not in GLOO_DTYPES:
        remedy = "give it another dtype"
        raise RuntimeError(f"{operation}: gloo refuses {described(tensor)} (Invalid scalar type): {remedy}")
    takes_any_order = library == "nccl" or operation in _DENSE
    if tensor.is_contiguous() or (_is_dense(tensor) and takes_any_order):
        return
    remedy = f"give it a contiguous copy of {described(tensor)}, whose strides are {tensor.stride()}"
    if library == "nccl":
        raise ValueError(f"{operation}: NCCL refuses strided tensors (Tensors must be contiguous): {remedy}")
    if operation in _DENSE | _CONTIGUOUS:
        raise RuntimeError(f"{operation}: gloo silently misreads strided tensors, so that results are wrong: {remedy}")


def _is_dense(tensor: Tensor) -> bool:
    """Return whether the tensor's elements fill one block of memory, in any order."""
    return sum((size - 1) * step for size, step in zip(tensor.shape, tensor.stride(), strict=True)) < tensor.numel()


def check_message(operation: str, tensor: Tensor, library: str) -> None:
    """Refuse to send or receive a strided tensor, as gloo does."""
    if library == "gloo" and not tensor.is_contiguous():
        remedy = "give it a contiguous one"
        raise RuntimeError(f"{operation}: gloo refuses strided tensors, got {described(tensor)}: {remedy}")


def check_equal(operation: str, tensors: Sequence[Tensor], library: str) -> None:
    """Refuse a list of tensors that differ in shape, as gloo does."""
    if library == "gloo" and len({tensor.shape for tensor in tensors}) > 1:
        words = ", ".join(dict.fromkeys(map(described, tensors)))
        raise RuntimeError(f"{operation}: gloo refuses parts that differ in size, got {words}: pad them to one shape")


def check_list(operation: str, name: str, tensors: Sequence[object], length: int) -> None:
    """Require a list with exactly one entry for every rank."""
    if len(tensors) != length:
        raise RuntimeError(f"{operation}: {name} must have {length} tensors, one for each rank, got {len(tensors)}")


def check_fit(operation: str, given: Tensor, place: Tensor, times: int = 1) -> None:
    """Require the destination `place` to have the dtype of `given`, and `times` times its number of elements."""
    if given.dtype != place.dtype or times * given.numel() != place.numel():
        multiple = "" if times == 1 else f"{times} times "
        raise RuntimeError(f"{operation} of {multiple}{described(given)} does not fit {described(place)}")


def check_shapes(operation: str, tensors: Sequence[Tensor], pattern: Tensor) -> None:
    """Require all tensors to have the dtype and the shape of `pattern`."""
    for index, tensor in enumerate(tensors):
        if tensor.dtype != pattern.dtype or tensor.shape != pattern.shape:
            mismatch = f"expected {described(pattern)}, got {described(tensor)}"
            raise RuntimeError(f"{operation}: invalid tensor at index {index} of its list ({mismatch})")


def check_split(tensor: Tensor, sizes: Sequence[int], num_ranks: int) -> None:
    """Require a tensor whose rows can be split among the ranks, by the given sizes or equally."""
    rows = len(tensor) if tensor.dim() else 0
    if not sizes and rows % num_ranks:
        raise RuntimeError(f"Tensor's dim 0 does not divide equally across {num_ranks} ranks, got {described(tensor)}")
    if sizes and len(sizes) != num_ranks:
        raise RuntimeError(f"Number of tensor splits must be the group's size {num_ranks}, got {list(sizes)}")
    if sizes and sum(sizes) != rows:
        raise RuntimeError(f"Split sizes must sum to dim 0 of {described(tensor)}, got {list(sizes)}")


def check_place(operation: str, tensor: Tensor) -> None:
    """Require a dense tensor in the memory of the host or of a simulated GPU.

    Raises:
        ValueError: if it is elsewhere, or has no values at all.
        NotImplementedError: if it is sparse.
    """
    if not (tensor.is_cpu or tensor.is_cuda):
        rule = "must be given tensors on cpu, which every simulated device computes with"
        raise ValueError(f"{operation} {rule}, got {described(tensor)} on {tensor.device}")
    if tensor.layout is not torch.strided:
        raise NotImplementedError(f"{operation} does not support sparse tensors: make {described(tensor)} dense")
