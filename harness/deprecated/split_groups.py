"""Constructors that took the keyword `groups`, where they now take a mesh."""

from collections.abc import Callable
from inspect import signature
from typing import Any

from algorithms.parts.fsdp.sharded_parameters import ShardedParameters
from algorithms.parts.split_models.flat_parameters import FlatParameters
from algorithms.parts.split_models.master_parameters import MasterParameters
from algorithms.parts.split_models.split_optimizer import SplitOptimizer


def _accept_groups(cls: Any) -> Callable[..., None]:
    def initialize(*arguments: Any, groups: Any, **options: Any) -> None:
        cls.__init__(*arguments, mesh=groups, **options)

    today = signature(cls.__init__).parameters
    old = [each.replace(name="groups") if name == "mesh" else each for name, each in today.items()]
    vars(initialize)["__signature__"] = signature(initialize).replace(parameters=old)
    return initialize


flat_parameters = _accept_groups(FlatParameters)
master_parameters = _accept_groups(MasterParameters)
sharded_parameters = _accept_groups(ShardedParameters)
split_optimizer = _accept_groups(SplitOptimizer)
