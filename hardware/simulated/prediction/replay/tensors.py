"""Describes fake tensors without keeping them alive, and makes new ones from a description."""

from typing import Any, NamedTuple

import torch


class Like(NamedTuple):
    """All that operators, autograd and the count of memory see of a fake tensor."""

    shape: torch.Size
    stride: tuple[int, ...]
    offset: int
    dtype: torch.dtype
    storage_bytes: int
    requires_grad: bool
    device: torch.device
    mode: Any

    @classmethod
    def of(cls, tensor: Any) -> Like:
        """Return the description of a fake tensor."""
        place = tensor.stride(), tensor.storage_offset()
        kind = tensor.dtype, tensor.untyped_storage().nbytes(), tensor.requires_grad
        return cls(tensor.shape, *place, *kind, tensor.fake_device, tensor.fake_mode)

    def new(self) -> torch.Tensor:
        """Return a tensor with a new storage, which needs no gradient. Neither time nor memory is charged for it."""
        with torch._C._DisableTorchDispatch():
            meta = torch.empty_strided(self.shape, self.stride, dtype=self.dtype, device="meta")
            if self.offset or meta.untyped_storage().nbytes() != self.storage_bytes:
                meta.set_(torch.UntypedStorage(self.storage_bytes, device="meta"), self.offset, self.shape, self.stride)
        return self.mode.wrapped(meta, self.device)

    def is_laid_out_as(self, tensor: torch.Tensor) -> bool:
        """Return whether a tensor of this shape has these strides, where a stride matters."""
        dimensions = zip(self.shape, self.stride, tensor.stride(), strict=True)
        return all(size == 1 or stride == other for size, stride, other in dimensions)


def storage_key(tensor: torch.Tensor) -> int:
    """Return the key under which a device's memory counts a tensor's storage."""
    return tensor.untyped_storage()._cdata
