"""The state of a model that no optimizer updates, such as the running statistics of BatchNorm.

A snapshot holds the buffers that differ from those of a new model. So constant masks take no memory, and a pipeline
stage reports only the layers that it runs. A frozen parameter that the model itself rewrites, such as a moving average,
counts as a buffer.

Each worker updates its own buffers. `ddp` also broadcasts those of rank 0 before each step, and federated clients get
the server's with the model. Workers on a shared model, or with asynchronous servers, update one copy of BatchNorm's
statistics (algorithms/parts/step/statistics.py).

Only *statistics* (`statistics.py`) are ever averaged. Every other buffer comes from one replica, since a mean may be no
valid value: that of spectral norm's unit vectors, which have either sign, can be zero.

    under                               the evaluated model has the statistics
    synchronous data parallelism        of rank 0; of all workers, weighted by their shards' sizes, if their data differ
    pipelines                           of each stage's first rank; of all its ranks if their data differ
    local SGD and gossip                of all replicas
    Hogwild, asynchronous servers       of the common copy
    federated, fedbuff                  of the clients of the last step; `federated` weights them by their samples
    elastic_averaging, async_diloco     of a moving average, at the rate of the centre's parameters or of 1 / replicas
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import reduce
from typing import Any

import torch
from torch import nn

from harness.state.attribute_values import SUFFIX, load_attribute_
from harness.state.statistics import StatisticNames

Buffers = Mapping[str, torch.Tensor]  # keyed by the buffer's name in the model


class ChangedBuffers:
    """Finds the buffers of a new model that change later, even if its modules are wrapped, renamed or freed.

    Args:
        frozen_too: whether to watch frozen parameters. That keeps them in memory, so it is off for sharded models.
    """

    def __init__(self, model: nn.Module, frozen_too: bool) -> None:
        # A *table* is a module's `_buffers` dict. It shows replaced buffers too, and keeps no parameter alive.
        self._tables = {f"{path}." if path else "": module._buffers for path, module in model.named_modules()}
        self._initial = {name: _copy_to_cpu(buffer) for name, buffer in model.named_buffers(remove_duplicate=False)}
        parameters = model.named_parameters() if frozen_too else ()
        self._frozen = {name: (weight, checksum(weight)) for name, weight in parameters if not weight.requires_grad}

    def copies(self) -> dict[str, torch.Tensor]:
        """Return copies of the changed tensors, on the CPU."""
        copies: dict[str, torch.Tensor] = {}
        for prefix, table in self._tables.items():
            copies |= {prefix + name: _copy_to_cpu(buffer) for name, buffer in table.items() if buffer is not None}
        changed = {name: copy for name, copy in copies.items() if not _are_equal(copy, self._initial.get(name))}
        for name, (weight, initial_checksum) in self._frozen.items():
            if checksum(weight) != initial_checksum:
                changed[name] = _copy_to_cpu(weight)
        return changed

    @contextmanager
    def kept(self) -> Iterator[None]:
        """Run a block whose forward passes update copies of the buffers."""
        originals = [(table, dict(table)) for table in self._tables.values() if table]
        for table, buffers in originals:
            _assign_(table, _clone_buffers(buffers))
        try:
            yield
        finally:
            for table, buffers in originals:
                _assign_(table, buffers)

    def load_(self, copies: Buffers, device: torch.device) -> None:
        """Restore the result of `copies` in place. A buffer whose shape or dtype differs is replaced, on `device`."""
        for name, copy in copies.items():
            path, dot, attribute = name.rpartition(".")
            table = self._tables[path + dot]
            present = self._frozen[name][0] if name in self._frozen else dict(table).get(attribute)
            if present is not None and (present.shape, present.dtype) == (copy.shape, copy.dtype):
                present.detach().copy_(copy)
            else:
                table[attribute] = copy.to(device)


def load_buffers_(model: nn.Module, buffers: Buffers) -> None:
    """Copy these buffers into a model, and the encoded attributes among them (`attribute_values.py`)."""
    for name, buffer in buffers.items():
        *path, attribute = name.split(".")
        module = reduce(getattr, path, model)  # a TorchScript module has no `get_submodule`
        if attribute.endswith(SUFFIX):
            load_attribute_(module, attribute.removesuffix(SUFFIX), buffer, buffer.device)
        elif isinstance(present := getattr(module, attribute, None), torch.Tensor):
            present.data = buffer.to(dtype_for(present, buffer), copy=True)
        else:
            setattr(module, attribute, buffer.clone())


@contextmanager
def kept_buffers(model: nn.Module, frozen: Collection[str] = ()) -> Iterator[None]:
    """Run a block whose forward passes update copies of the buffers, and of the parameters that `frozen` names.

    Attributes of modules are restored too, since they may describe what a buffer has cached.
    """
    tables = [(module._buffers, dict(module._buffers)) for module in model.modules()]
    attributes = [(vars(module), dict(vars(module))) for module in model.modules()]
    # Names are matched by their ends, so the prefix of a wrapper around the model does not matter.
    parameters = [(weight, weight.data) for name, weight in model.named_parameters() if any(map(name.endswith, frozen))]
    for table, originals in tables:
        _assign_(table, _clone_buffers(originals))
    for parameter, values in parameters:
        parameter.data = values.clone()
    try:
        yield
    finally:
        for table, originals in (*tables, *attributes):
            if isinstance(table, dict):  # TorchScript's tables are no dicts, and cannot gain entries
                table.clear()  # remove the entries that the block has added
            _assign_(table, originals)
        for parameter, values in parameters:
            parameter.data = values


def dtype_for(present: torch.Tensor, value: torch.Tensor) -> torch.dtype:
    """Return the dtype in which to store `value`: that of `present`, or that of `value` if a cast would truncate."""
    return present.dtype if torch.can_cast(value.dtype, present.dtype) else value.dtype


def joined_buffers(
    of_workers: Sequence[Buffers],
    statistics: StatisticNames,
    are_replicas: bool,
    shard_sizes: Sequence[int | None] = (),
) -> dict[str, torch.Tensor]:
    """Return each buffer from the lowest rank that has changed it, but pool the statistics of workers that differ.

    Args:
        are_replicas: whether the workers have models of their own.
        shard_sizes: the number of samples of each worker. They are missing, 0 or None unless the workers' data differ.
    """
    if are_replicas or any(shard_sizes):
        weights = [size or 1 for size in shard_sizes] or [1] * len(of_workers)
        return pool_buffers(of_workers, statistics, weights, data_differ=any(shard_sizes))
    return _take_first(of_workers)


def pool_buffers(
    of_workers: Sequence[Buffers], statistics: StatisticNames, weights: Sequence[float], data_differ: bool = True
) -> dict[str, torch.Tensor]:
    """Return the weighted mean of each statistic, and every other buffer from the first worker that has it.

    If the workers' data differ, a variance becomes that of all their samples, with the spread of their means. Otherwise
    that spread is only noise.

    >>> workers = [{"mu": torch.tensor(mean), "sigma2": torch.tensor(1.0)} for mean in (0.0, 4.0)]
    >>> pool_buffers(workers, {"mu": "", "sigma2": "mu"}, [3, 1])
    {'mu': tensor(1.), 'sigma2': tensor(4.)}
    """
    pooled = _take_first(of_workers)
    for name, first in pooled.items():
        ranks = [rank for rank, buffers in enumerate(of_workers) if name in buffers]
        is_statistic = name in statistics and first.is_floating_point()
        if not is_statistic or any(of_workers[rank][name].shape != first.shape for rank in ranks):
            continue
        total = sum(weights[rank] for rank in ranks)
        fractions = [weights[rank] / total for rank in ranks]
        average = _average([of_workers[rank][name] for rank in ranks], fractions)
        mean_name = statistics[name]
        if data_differ and mean_name:
            means = [of_workers[rank][mean_name] for rank in ranks if mean_name in of_workers[rank]]
            if [mean.shape for mean in means] == [first.shape] * len(ranks):
                centre = _average(means, fractions)
                average += _average([(mean - centre).square() for mean in means], fractions)
        pooled[name] = average.to(first.dtype)
    return pooled


def _take_first(of_workers: Sequence[Buffers]) -> dict[str, torch.Tensor]:
    joined: dict[str, torch.Tensor] = {}
    for buffers in reversed(of_workers):  # lower ranks come later, and overwrite higher ones
        joined.update(buffers)
    return joined


def _average(tensors: Sequence[torch.Tensor], fractions: Sequence[float]) -> torch.Tensor:
    """Return a weighted mean, in float32 at least."""
    total = torch.zeros_like(tensors[0], dtype=torch.promote_types(tensors[0].dtype, torch.float32))
    for tensor, fraction in zip(tensors, fractions, strict=True):
        total.add_(tensor, alpha=fraction)
    return total


def _clone_buffers(buffers: Mapping[str, torch.Tensor | None]) -> Buffers:
    return {name: buffer.clone() for name, buffer in buffers.items() if buffer is not None}


def _assign_(table: Any, values: Mapping[str, Any]) -> None:
    """Set some items of a module's table, one by one, since the table of a TorchScript module has no `update`."""
    for name, value in values.items():
        table[name] = value


def _copy_to_cpu(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.detach().to("cpu", copy=True)


def _are_equal(tensor: torch.Tensor, other: torch.Tensor | None) -> bool:
    if other is not None and tensor.layout != torch.strided:  # a sparse buffer, such as the adjacency matrix of a graph
        tensor = tensor.to_sparse_coo().coalesce()
        other = other.to_sparse_coo().coalesce()
        return torch.equal(tensor.indices(), other.indices()) and torch.equal(tensor.values(), other.values())
    return other is not None and torch.equal(tensor, other)


def checksum(parameter: torch.Tensor) -> int:
    """Return the sum of a tensor's bit patterns, which detects changes without keeping a copy of the tensor."""
    integer_dtype = {1: torch.uint8, 2: torch.int16}.get(parameter.element_size(), torch.int32)  # by bytes per element
    return int(parameter.detach().reshape(-1).view(integer_dtype).sum())
