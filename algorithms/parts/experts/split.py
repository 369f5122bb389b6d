"""Divides the experts of each layer among neighbouring workers of a stage. Other modules are not changed."""

from collections.abc import Collection, Hashable, Sequence
from functools import partial
from itertools import groupby
from math import gcd
from typing import Annotated, Literal

from torch import nn

from algorithms.parts.experts.dispatch import Route, through_split_experts
from algorithms.parts.experts.load import Load
from algorithms.parts.split_models.local_parameters import DimShard, LocalParameter
from algorithms.parts.tensor_parallel.activations import TensorGroup
from algorithms.parts.tensor_parallel.plan import is_within
from algorithms.parts.worker_mesh import WorkerMesh
from harness.problems.experts.modules import experts_in
from harness.rules import Within
from harness.state.contents import SHARDS

Dispatch = Literal["per_token", "per_expert"]
Skew = Annotated[float, Within(1)]


class ExpertSplit:
    """Applies expert parallelism to a model. Every worker of the mesh must build one, as it creates process groups.

    Args:
        size: the number of workers that divide the experts, at least 2.
        hosts: the host of every rank.
        dispatch: whether a token is sent once to each host and worker, or once for each of its experts.
        skew: the rows that a prediction gives the busiest worker, as a multiple of the mean; see `Load`.
        sequence_layers: the layers in which tensor-parallel workers have different tokens.

    Attributes:
        replicas: the workers that hold the same experts, perhaps only this one.
    """

    def __init__(
        self,
        mesh: WorkerMesh,
        size: int,
        hosts: Sequence[Hashable],
        dispatch: Dispatch,
        skew: float,
        sequence_layers: Collection[str],
    ) -> None:
        tensor = mesh.group_or_none("tensor")
        mesh = mesh.of_experts(size)
        self._sequence_layers = sequence_layers
        self._sharing = TensorGroup(tensor, by_position=False) if tensor else None  # workers that have the same tokens
        self._once = dispatch == "per_token"
        self._skew = skew
        self._group = mesh.group("expert")
        self.replicas = mesh.group("expert_data")
        self._hops = [self._group]  # the groups in which tokens are exchanged, one after the other
        # Cut the group into the longest equal runs of ranks that never span two hosts, and treat each run as a host.
        per_host = gcd(size, *(len(list(ranks)) for _, ranks in groupby(hosts)))
        if self._once and 1 < per_host < size:  # a token goes across hosts first, and then within its new host
            ranks = mesh.ranks("expert")
            host, local_rank = divmod(mesh.index("expert"), per_host)
            across_hosts = mesh.group_of(ranks[local_rank::per_host])
            within_host = mesh.group_of(ranks[host * per_host : (host + 1) * per_host])
            self._hops = [across_hosts, within_host]

    def split_(self, model: nn.Module, parameters: Sequence[LocalParameter], held: nn.Module | None = None) -> None:
        """Drop other ranks' experts from `held`, the modules this rank runs, and record the shards in `parameters`."""
        shards = {}
        local_modules = set((model if held is None else held).modules())
        for path, module in experts_in(model).items():
            if module not in local_modules:
                continue
            sharing = None if is_within(path, self._sequence_layers) else self._sharing
            shard = shards[module] = DimShard(self._group, 0, module.num_experts)  # dimension 0 indexes the experts
            route = Route(self._hops, self._once, Load.of(module, self._skew), sharing)
            module.forward = partial(through_split_experts, module, route)
            for name, full in list(module.named_parameters()):
                setattr(module, name, nn.Parameter(shard.take(full.detach()).clone(), full.requires_grad))
                if not full.requires_grad:  # `parameters` has only trainable ones, so the module records this shard
                    vars(module).setdefault(SHARDS, {})[name] = shard
        for parameter in parameters:
            if parameter.module in shards:
                parameter.shards.append(shards[parameter.module])
                parameter.expert_replicas = self.replicas
