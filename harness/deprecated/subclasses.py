"""Adapts users' subclasses that define a method or an attribute which today's code no longer reads.

`Component.__init_subclass__` calls `adapt_subclass`. An adapter is imported only once a class needs it. The old
methods themselves, which `super()` finds, are rows of `moved.py`.
"""

from collections.abc import Collection
from importlib import import_module
from typing import NamedTuple


class Adapter(NamedTuple):
    """A function that changes a new class, and the classes that need it.

    Args:
        function: the function as `module:name`, in this folder. It takes the class.
        bases: the dotted names of our classes, of which the class inherits from at least one.
        members: the old members, of which the class or a mixin defines at least one.
    """

    function: str
    bases: Collection[str]
    members: Collection[str]


ALGORITHM = ["algorithms.base.Algorithm"]
DATA_PARALLEL = [
    "algorithms.parts.replica.data_parallel.DataParallel",
    "algorithms.all_reduce.AllReduce",
    "algorithms.ddp.DDP",
]
SIMULATED = ["hardware.simulated.machine.Simulated", "hardware.simulated.execution.description.Description"]
FLAGS = ["has_kernel", "visits_rows", "deals_samples", "trains", "own_baseline", "takes_all"]
PREFLIGHT_HOOKS = ["check", "check_workers", "constants", "computes_in", "alike", "notices", "without_effect", "share"]
AVERAGED = Adapter("averaged:adapt_train", DATA_PARALLEL, ["averaged", "average_of", "model_and_optimizer"])
STEP_IN = Adapter("step_in:adapt_train", ["algorithms.fsdp.FSDP", "algorithms.parallel_3d.Parallel3D"], ["step_in"])
ADAPTERS = [
    Adapter("hooks:adapt_flags", ALGORITHM, FLAGS),
    Adapter("hooks:adapt_preflight", ALGORITHM, PREFLIGHT_HOOKS),
    Adapter("hooks:adapt_steadies", ALGORITHM, ["steadies"]),
    Adapter("hooks:adapt_frees_memory", ALGORITHM, ["frees_memory"]),
    AVERAGED,
    STEP_IN,
    Adapter("split_hooks:adapt_mesh", STEP_IN.bases, ["axes", "shards"]),
    Adapter(
        "split_hooks:refuse_overrides", ["algorithms.parallel_3d.Parallel3D"], ["pieces", "uses_sequence_parallel"]
    ),
    Adapter("split_hooks:refuse_overrides", ["algorithms.model_parallel.ModelParallel"], ["pipeline"]),
    Adapter("split_hooks:refuse_overrides", ["algorithms.inner.Group"], ["algorithm", "_algorithm"]),
    Adapter("simulation:pass_by_position", SIMULATED, ["simulation"]),
]


def adapt_subclass(cls: type) -> None:
    """Apply every adapter that a new class needs."""
    for adapter in ADAPTERS:
        if needs_adapter(cls, adapter):
            module, _, name = adapter.function.partition(":")
            getattr(import_module(f"{__package__}.{module}"), name)(cls)


def needs_adapter(cls: type, adapter: Adapter) -> bool:
    """Return whether a class inherits from one of an adapter's bases, and defines one of its old members."""
    bases = find_bases(cls, adapter.bases)
    return bool(bases) and any(defines_member(cls, name, ignored=bases) for name in adapter.members)


def find_bases(cls: type, names: Collection[str]) -> list[type]:
    """Return the classes with these dotted names among a class and its ancestors."""
    return [each for each in cls.__mro__ if f"{each.__module__}.{each.__qualname__}" in names]


def defines_member(cls: type, name: str, ignored: Collection[type] = ()) -> bool:
    """Return whether a class or an ancestor defines a member. What this folder has added to a class does not count."""
    members = [vars(each)[name] for each in cls.__mro__ if name in vars(each) and each not in ignored]
    return any(not str(getattr(member, "__module__", "")).startswith(f"{__package__}.") for member in members)
