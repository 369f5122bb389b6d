"""MuLoCo, SparseLoCo and DeMo as loops of plain PyTorch, one tensor and one block at a time.

It imports nothing of Twinclock. Each function trains one model for each worker in place.
`losses(step)` yields the loss of each worker's model.
"""

import math
from itertools import product

import torch


def statistical(values, bins=4):
    """Q of MuLoCo: bins that span six standard deviations, each decoded to the mean of its members."""
    if values.numel() == 1 or values.std() == 0:
        return values.clone()
    chosen = torch.round((values - values.mean()) / (6 * values.std() / bins) + bins / 2).clamp(0, bins - 1)
    decoded = torch.empty_like(values)
    for each in chosen.unique():
        decoded[chosen == each] = values[chosen == each].mean()
    return decoded


def blocks(tensor, of_vectors=64):
    """Yield the index of each block; its sides are the largest divisors up to 64, or up to `of_vectors`."""
    most = of_vectors if tensor.ndim == 1 else 64
    sides = [next(side for side in range(most, 0, -1) if length % side == 0) for length in tensor.shape]
    spans = [[slice(at, at + side) for at in range(0, n, side)] for n, side in zip(tensor.shape, sides, strict=True)]
    yield from product(*spans)


def largest(tensor, k_of, of_vectors=64):
    """Return a mask of the largest magnitudes of each block."""
    mask = torch.zeros_like(tensor, dtype=torch.bool)
    for index in blocks(tensor, of_vectors):
        magnitudes = tensor[index].abs()
        mask[index] = magnitudes >= magnitudes.flatten().sort(descending=True).values[k_of(magnitudes.numel()) - 1]
    return mask


def dct(tensor, inverse=False):
    """Return the orthonormal DCT-II of each block, or its inverse."""
    result = torch.empty_like(tensor)
    for index in blocks(tensor):
        block = tensor[index]
        for axis, n in enumerate(block.shape):
            rows = [[math.cos(math.pi * (2 * i + 1) * k / (2 * n)) for i in range(n)] for k in range(n)]
            basis = torch.tensor(rows, dtype=torch.float64) * math.sqrt(2 / n)
            basis[0] /= math.sqrt(2)
            block = (block.movedim(axis, -1) @ (basis if inverse else basis.T)).movedim(-1, axis)
        result[index] = block
    return result


def mean_over_senders(sent, masks):
    return sum(sent) / sum(mask.double() for mask in masks).clamp(min=1)


def _local_steps(models, inner, losses, steps, period, outer_step):
    """Run DiLoCo's loop; `outer_step(index, x, ds)` updates one tensor of the outer weights."""
    outer = [each.detach().clone() for each in models[0].parameters()]
    for step in range(steps):
        for model, optimizers, loss in zip(models, inner, losses(step), strict=True):
            model.zero_grad()
            loss.backward()
            for optimizer in optimizers:
                optimizer.step()
        if (step + 1) % period == 0:
            for index, (x, *ws) in enumerate(zip(outer, *(model.parameters() for model in models), strict=True)):
                outer_step(index, x, [x - w.detach() for w in ws])
                for w in ws:
                    w.data.copy_(x)


def muloco(models, losses, steps, period, learning_rate, rate, quantized):
    def optimizers(model):
        *hidden, _ = (each for each in model.parameters() if each.ndim == 2)  # the output layer is left to AdamW
        others = [each for each in model.parameters() if all(each is not matrix for matrix in hidden)]
        muon = torch.optim.Muon(hidden, learning_rate, weight_decay=0.01, adjust_lr_fn="match_rms_adamw")
        return muon, torch.optim.AdamW(others, learning_rate, weight_decay=0.01)

    errors, momentum = {}, {}

    def outer_step(index, x, ds):
        for worker, d in enumerate(ds if quantized else ()):
            e = 0.9 * errors.get((worker, index), 0) + rate * d
            ds[worker] = statistical(e)
            errors[worker, index] = e - ds[worker]
        mean = sum(ds) / len(ds)
        momentum[index] = 0.9 * momentum.get(index, 0) + mean
        x -= rate * (mean + 0.9 * momentum[index])

    _local_steps(models, [optimizers(model) for model in models], losses, steps, period, outer_step)


def sparseloco(models, losses, steps, period, learning_rate, rate, k_of, of_vectors):
    """`k_of(size)` is the number of entries that are sent of a block."""
    errors = {}

    def outer_step(index, x, ds):
        sent, masks = [], []
        for worker, d in enumerate(ds):
            e = 0.95 * errors.get((worker, index), 0) + d
            masks.append(largest(e, k_of, of_vectors))
            sent.append(torch.zeros_like(e).masked_scatter(masks[-1], statistical(e[masks[-1]])))
            errors[worker, index] = e - sent[-1]
        x -= rate * mean_over_senders(sent, masks)

    inner = [[torch.optim.AdamW(model.parameters(), learning_rate, weight_decay=0.01)] for model in models]
    _local_steps(models, inner, losses, steps, period, outer_step)


def demo(models, losses, steps, rate, weight_decay):
    errors = {}
    for step in range(steps):
        for model, loss in zip(models, losses(step), strict=True):
            model.zero_grad()
            loss.backward()
        for index, ws in enumerate(zip(*(model.parameters() for model in models), strict=True)):
            sent, masks = [], []
            for worker, w in enumerate(ws):
                e = 0.999 * errors.get((worker, index), 0) + rate * w.grad
                coefficients = dct(e)
                masks.append(largest(coefficients, lambda size: min(32, size)))
                sent.append(coefficients * masks[-1])
                errors[worker, index] = e - dct(sent[-1], inverse=True)
            direction = dct(mean_over_senders(sent, masks), inverse=True).sign()
            for w in ws:
                w.data.mul_(1 - rate * weight_decay).sub_(rate * direction)
