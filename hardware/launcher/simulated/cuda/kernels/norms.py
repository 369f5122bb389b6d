"""The kernels of SyncBatchNorm and RMSNorm, as formulas."""

import torch
from torch import Tensor


def _per_channel(values: Tensor, batch: Tensor) -> Tensor:
    """Reshape per-channel values so that they broadcast over a batch of shape (N, C, ...)."""
    return values.view([1, -1] + [1] * (batch.dim() - 2))


def _all_but_channels(batch: Tensor) -> list[int]:
    return [0, *range(2, batch.dim())]


def batch_norm_stats(batch: Tensor, eps: float) -> tuple[Tensor, Tensor]:
    """Return the mean and the inverse standard deviation of each channel of this rank's batch."""
    values = batch.float() if batch.dtype in (torch.float16, torch.bfloat16) else batch
    variance, mean = torch.var_mean(values, _all_but_channels(batch), correction=0)
    return mean, (variance + eps).rsqrt()


def batch_norm_gather_stats(
    batch: Tensor, mean: Tensor, inverse: Tensor, running_mean: Tensor | None, running_variance: Tensor | None,
    momentum: float, eps: float, counts: Tensor,
) -> tuple[Tensor, Tensor]:  # fmt: skip
    """Combine the ranks' means and inverse standard deviations (`inverse`) into those of all their batches."""
    counts = counts.to(mean.dtype).view(-1, 1)
    total = counts.sum()
    joint_mean = (mean * counts).sum(0) / total
    variance = ((inverse**-2 - eps + (mean - joint_mean) ** 2) * counts).sum(0) / total
    if running_mean is not None:
        running_mean.lerp_(joint_mean.to(running_mean.dtype), momentum)
    if running_variance is not None:
        running_variance.lerp_((variance * total / (total - 1)).to(running_variance.dtype), momentum)
    return joint_mean, (variance + eps).rsqrt()


def batch_norm_apply(
    batch: Tensor, weight: Tensor | None, bias: Tensor | None, mean: Tensor, inverse: Tensor, eps: float
) -> Tensor:
    """Normalise a batch. `inverse` is the inverse standard deviation of each channel, which already includes `eps`."""
    output = (batch - _per_channel(mean, batch)) * _per_channel(inverse, batch)
    if weight is not None:
        output = output * _per_channel(weight, batch)
    if bias is not None:
        output = output + _per_channel(bias, batch)
    return output.to(batch.dtype)


def batch_norm_backward_reduce(
    grad: Tensor, batch: Tensor, mean: Tensor, inverse: Tensor, weight: Tensor | None, for_input: bool,
    for_weight: bool, for_bias: bool,
) -> tuple[Tensor, Tensor, Tensor, Tensor]:  # fmt: skip
    """Return this rank's sums of `grad` and of `grad * centred`, and the gradients of weight and bias."""
    total = grad.sum(_all_but_channels(batch), dtype=mean.dtype)
    centred = batch - _per_channel(mean, batch)
    weighted = (grad * centred).sum(_all_but_channels(batch), dtype=mean.dtype)
    dtype = mean.dtype if weight is None else weight.dtype
    return total, weighted, (weighted * inverse).to(dtype), total.to(dtype)


def batch_norm_backward(
    grad: Tensor, batch: Tensor, mean: Tensor, inverse: Tensor, weight: Tensor | None, total: Tensor, weighted: Tensor,
    counts: Tensor,
) -> Tensor:  # fmt: skip
    """Return the gradient of the batch. `total` and `weighted` add up `batch_norm_backward_reduce` over all ranks."""
    count = counts.sum()
    centred = batch - _per_channel(mean, batch)
    slope = _per_channel(inverse**2 * weighted / count, batch)
    scale = inverse if weight is None else inverse * weight
    output = (grad - _per_channel(total / count, batch) - centred * slope) * _per_channel(scale, batch)
    return output.to(batch.dtype)


def _widen(values: Tensor) -> Tensor:
    return values.to(torch.promote_types(values.dtype, torch.float32))


def rms_norm(batch: Tensor, shape: list[int], weight: Tensor | None, eps: float | None) -> tuple[Tensor, Tensor]:
    """Return the normalised batch, and the inverse of each row's root mean square."""
    values = _widen(batch)
    eps = torch.finfo(values.dtype).eps if eps is None else eps
    inverse = (values.square().mean(list(range(-len(shape), 0)), keepdim=True) + eps).rsqrt()
    output = values * inverse if weight is None else values * inverse * weight
    return output.to(batch.dtype).contiguous(), inverse


def rms_norm_backward(
    grad: Tensor, batch: Tensor, shape: list[int], inverse: Tensor, weight: Tensor | None, wanted: list[bool]
) -> tuple[Tensor | None, Tensor | None]:
    """Return the gradients of the batch and of the weight. `wanted` has a flag for each of the two."""
    grad = _widen(grad)
    normalised = _widen(batch) * inverse
    scaled = grad if weight is None else grad * weight
    projection = (scaled * normalised).mean(list(range(-len(shape), 0)), keepdim=True)
    grad_batch = ((scaled - normalised * projection) * inverse).to(batch.dtype).contiguous() if wanted[0] else None
    if weight is None or not wanted[1]:
        return grad_batch, None
    return grad_batch, (grad * normalised).sum_to_size(weight.shape).to(weight.dtype)
