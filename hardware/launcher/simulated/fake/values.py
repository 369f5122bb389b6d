"""Mark the storages of tensors that have no true values, and choose the values that stand in for them."""

from typing import Any

import torch

TRUE, STAND_IN, UNWRITTEN = range(3)  # the states of a storage: true values, made-up ones, or memory never written
SMALL = 2**14  # the most elements of a floating-point result that is computed, or of a result that gets a stand-in
INTEGER_BYTES = 2**26  # the largest result of integers or booleans that is computed: tokens, positions, masks
_STATE = "_twinclock_state"  # the attribute of a storage that holds its state
_CONSTANT = "_twinclock_constant"  # the attribute of a storage that holds the value and dtype of all its elements


def state(tensor: torch.Tensor) -> int:
    """Return the state of a tensor's storage."""
    return getattr(tensor.untyped_storage(), _STATE, TRUE) if tensor.layout is torch.strided else TRUE


def mark(tensor: torch.Tensor, new: int) -> None:
    """Set the state of a tensor's storage, unless it is worse already. UNWRITTEN is the worst, and TRUE the best."""
    if tensor.layout is torch.strided and getattr(storage := tensor.untyped_storage(), _STATE, TRUE) < new:
        setattr(storage, _STATE, new)


def is_computed(tensor: torch.Tensor) -> bool:
    """Return whether a result is small enough to be computed."""
    if tensor.is_floating_point() or tensor.is_complex():
        return tensor.numel() <= SMALL
    return tensor.nbytes <= INTEGER_BYTES


def stand_in(dtype: torch.dtype) -> Any:
    """Return what stands in for a value: a finite number that has a logarithm, a valid index, or False."""
    if dtype is torch.bool:
        return False
    return 1.0 if dtype.is_floating_point or dtype.is_complex else 0


def skipped(tensor: torch.Tensor, value: Any = None) -> None:
    """Mark a tensor as not computed, and fill a small one with `value` or its stand-in. Call it outside all modes."""
    if tensor.layout is torch.strided:
        vars(tensor.untyped_storage()).pop(_CONSTANT, None)
    if state(tensor) != TRUE:
        return
    if tensor.untyped_storage().nbytes() > SMALL * tensor.element_size():
        mark(tensor, UNWRITTEN)
    else:
        tensor.data.fill_(stand_in(tensor.dtype) if value is None else value)
        mark(tensor, STAND_IN)


def written(tensor: torch.Tensor) -> None:
    """Note that all of a tensor's storage has got made-up values."""
    setattr(tensor.untyped_storage(), _STATE, STAND_IN)


def write_stand_in(tensor: torch.Tensor) -> None:
    """Fill a tensor with its stand-in; a mask selects everything, which gives the largest shapes."""
    distinct = tensor.data[tuple(slice(None) if stride else slice(1) for stride in tensor.stride())]  # undo expand
    distinct.fill_(True if tensor.dtype is torch.bool else stand_in(tensor.dtype))


def constant(tensor: torch.Tensor) -> Any:
    """Return the value of all elements of a tensor that was never written, such as large zeros; None if it has none."""
    if tensor.layout is not torch.strided:
        return None
    value, dtype = getattr(tensor.untyped_storage(), _CONSTANT, (None, None))
    return value if dtype == tensor.dtype else None


def keep_constant(tensor: torch.Tensor, value: Any) -> None:
    """Note the value of all elements of a new tensor, and write it if the tensor is small."""
    setattr(tensor.untyped_storage(), _CONSTANT, (value, tensor.dtype))
    if is_computed(tensor):
        write_constant(tensor)


def write_constant(tensor: torch.Tensor) -> None:
    """Fill the storage of a tensor with its constant."""
    storage = tensor.untyped_storage()
    value = torch.tensor(constant(tensor), device="cpu").to(tensor.dtype)
    tensor.data.as_strided((storage.nbytes() // tensor.itemsize,), (1,), 0).fill_(value)
    delattr(storage, _CONSTANT)
    written(tensor)
