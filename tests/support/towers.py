"""A small model with contrastive losses, of one rank's samples or of those of all ranks."""

import torch
import torch.distributed as dist
from torch.distributed import _functional_collectives as functional
from torch.distributed import is_initialized
from torch.nn.functional import cross_entropy


class Gather(torch.autograd.Function):
    @staticmethod
    def forward(ctx, features):
        parts = [torch.zeros_like(features) for _ in range(dist.get_world_size())]
        dist.all_gather(parts, features.contiguous())
        return torch.cat(parts)

    @staticmethod
    def backward(ctx, gradient):
        total = gradient.contiguous().clone()
        dist.all_reduce(total)
        return total.chunk(dist.get_world_size())[dist.get_rank()]


def model():
    return torch.nn.Linear(4, 4)


def data():
    inputs = torch.randn(16, 4, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(inputs, inputs.flip(1))


def contrast(images, texts):
    return cross_entropy(images @ texts.T, torch.arange(len(images)))


def local(images, texts):
    """Asks for the other ranks, and exchanges nothing with them."""
    return contrast(images, texts) + 0 * (dist.get_rank() if is_initialized() else 0)


def gathered(images, texts):
    if is_initialized() and dist.get_world_size() > 1:
        return contrast(Gather.apply(images), Gather.apply(texts))
    return contrast(images, texts)


def gathered_functionally(images, texts):
    if is_initialized():
        return contrast(*(functional.all_gather_single(each, 0, dist.group.WORLD) for each in (images, texts)))
    return contrast(images, texts)
