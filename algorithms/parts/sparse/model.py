"""Flattens a model with sparse tables."""

from collections.abc import Collection

import torch
from torch import nn

from algorithms.parts.sparse.gradient import SparseGradient
from harness.core.worker import Worker
from harness.state.parameters import flat_parameters, layout_of, load_parameters_, trainable

_MARK = "sparse_servers"  # a key in checkpoints. Without it, the saved servers had dense state and other shards.


def choose_tables(worker: Worker) -> Collection[str]:
    """Return the names of the parameters whose gradients stay sparse. Call it before the first batch."""
    tables = worker.program.sparse_tables
    start = worker.program.attempt.start
    if start is not None and start.format == 1:  # such a checkpoint has the optimizer's state as one flat vector
        return ()
    if tables and worker.program.algorithm.servers():
        if worker.state.is_resumed and not worker.state.has_saved(_MARK):
            return ()  # the run goes on with dense servers
        worker.state.track(**{_MARK: {}})  # only the key matters
    return tables


def flatten_sparsely_(
    model: nn.Module, tables: Collection[str], weights: torch.Tensor | None = None
) -> tuple[torch.Tensor, SparseGradient]:
    """Do what `flatten_` does without a guard, but leave the gradients of the named tables to autograd."""
    weights = flat_parameters(model) if weights is None else weights
    load_parameters_(model, weights)
    parameters = trainable(model)
    gradient = SparseGradient(weights, layout_of(model), {name: parameters[name] for name in tables})
    model.zero_grad()
    for slot in gradient.dense_layout:
        parameters[slot.name].grad = slot.view(gradient.dense).data  # `.data` has a version counter of its own
    return weights, gradient
