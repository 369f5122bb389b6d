"""A small model whose test loss soon stops falling, and the plain loop with `ReduceLROnPlateau` and early stopping."""

import math

import torch
from torch import nn
from torch.nn.functional import mse_loss
from torch.optim.lr_scheduler import ReduceLROnPlateau
from torch.utils.data import TensorDataset

SAMPLES = 24
GLOBAL_BATCH = 8
LEARNING_RATE = 0.3


def model():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(3, 8), nn.Tanh(), nn.Linear(8, 1)).double()


def train_set(seed=0):
    values = torch.randn(SAMPLES, 4, generator=torch.Generator().manual_seed(seed), dtype=torch.float64)
    return TensorDataset(values[:, :3], values[:, :1].sin() + 0.5 * values[:, 3:])


def held_out():
    return train_set(1)


def train_plainly(epochs, every=SAMPLES, patience=None, min_delta=0.0, plateau=None):
    """Return the final weights, the test loss by the sample count of each evaluation, and the last learning rate.

    Args:
        every: the samples between two evaluations.
        plateau: the options of `ReduceLROnPlateau`; None for a constant learning rate.
    """
    net = model()
    optimizer = torch.optim.SGD(net.parameters(), LEARNING_RATE)
    scheduler = None if plateau is None else ReduceLROnPlateau(optimizer, **plateau)
    batches = [*zip(*(each.split(GLOBAL_BATCH) for each in train_set().tensors), strict=True)] * epochs
    losses = {}
    best = math.inf
    waited = 0
    for step, (inputs, targets) in enumerate(batches, 1):
        optimizer.zero_grad()
        mse_loss(net(inputs), targets).backward()
        optimizer.step()
        if step * GLOBAL_BATCH % every >= GLOBAL_BATCH and step < len(batches):
            continue
        loss = losses[step * GLOBAL_BATCH] = mse_loss(net(held_out().tensors[0]), held_out().tensors[1]).item()
        if scheduler is not None:
            scheduler.step(loss)
        waited += 1
        if loss < best - min_delta:
            best = loss
            waited = 0
        if waited == patience:
            break
    return net.state_dict(), losses, optimizer.param_groups[0]["lr"]
