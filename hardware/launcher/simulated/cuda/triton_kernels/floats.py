"""The floating-point types that NumPy lacks. A kernel holds their values in float32, rounded after every operation."""

import numpy as np
import torch

NARROW = {"bf16": torch.bfloat16, "fp8e4nv": torch.float8_e4m3fn, "fp8e5": torch.float8_e5m2}  # by Triton's names
_BITS = {1: torch.uint8, 2: torch.int16, 4: torch.int32}  # the integer type with this many bytes
_TYPES = NARROW | {"fp16": torch.float16, "fp32": torch.float32}


def _narrow(values: np.ndarray, name: str) -> torch.Tensor:
    """Round to the type that Triton calls `name`, with ties to even. As on a GPU, float8 saturates."""
    dtype = _TYPES[name]
    wide = torch.from_numpy(np.array(values, np.float32))
    return (wide.clamp(-torch.finfo(dtype).max, torch.finfo(dtype).max) if dtype.itemsize == 1 else wide).to(dtype)


def rounded(values: np.ndarray, name: str) -> np.ndarray:
    """Return the nearest values of a type."""
    return _narrow(values, name).float().numpy()


def truncated(values: np.ndarray, name: str) -> np.ndarray:
    """Round towards zero. Where the nearest value is further from zero, subtracting 1 from its bits steps back."""
    return from_bits(to_bits(values, name) - (np.abs(rounded(values, name)) > np.abs(values)), name)


def to_bits(values: np.ndarray, name: str) -> np.ndarray:
    """Return values as they lie in memory, as integers."""
    return _narrow(values, name).view(_BITS[_TYPES[name].itemsize]).numpy()


def from_bits(bits: np.ndarray, name: str) -> np.ndarray:
    """Return the values that lie in memory with these bits."""
    return torch.from_numpy(np.array(bits)).view(_TYPES[name]).float().numpy()
