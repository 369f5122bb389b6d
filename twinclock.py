"""Twinclock from Python and notebooks. docs/reference/python.md lists this public interface.

    import twinclock

    real = twinclock.run("algorithm=ddp", "problem=digits_mlp", "hardware=cpu", "hardware.num_workers=2")
    simulated = twinclock.run("algorithm=ddp", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2")
    print(twinclock.compare(real, simulated))

A name is imported at its first use, since torch takes seconds.
"""

import random
from importlib import import_module
from typing import TYPE_CHECKING, Any

from twinclock_imports.shared_names import claim

if TYPE_CHECKING:  # for editors and type checkers
    from algorithms.base import Algorithm, Axis, Preflight
    from algorithms.flat import flatten_
    from algorithms.parts.compression.compressor import Compression
    from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
    from algorithms.parts.optimizers.schedules import Schedule
    from algorithms.parts.replica.outer import OuterAlgorithm
    from algorithms.parts.replica.replica import Replica
    from algorithms.parts.step.flat_model import FlatModel
    from algorithms.parts.step.gradient import GradientAlgorithm
    from hardware.launcher.common.steps import mark_step
    from harness.api.comparison import Comparison, compare
    from harness.api.result import Result, load
    from harness.api.running import run
    from harness.api.tuning import tune
    from harness.core.worker import Worker
    from harness.errors import Diverged, TwinclockError, Unfit, UserError, WorkerFailed, require
    from harness.problems.base import Problem
    from harness.problems.batch import Samples
    from harness.problems.layered import Layered
    from harness.rules import Count, Natural, Positive

_NAMES = {
    "algorithms.base": ("Algorithm", "Axis", "Preflight"),
    "algorithms.parts.compression.compressor": ("Compression",),
    "algorithms.parts.optimizers.built_in": ("FlatOptimizer", "Optimizer"),
    "algorithms.parts.optimizers.schedules": ("Schedule",),
    "algorithms.parts.replica.outer": ("OuterAlgorithm",),
    "algorithms.parts.replica.replica": ("Replica",),
    "algorithms.parts.step.flat_model": ("FlatModel",),
    "algorithms.parts.step.gradient": ("GradientAlgorithm",),
    "algorithms.flat": ("flatten_",),
    "hardware.launcher.common.steps": ("mark_step",),
    "harness.api.comparison": ("Comparison", "compare"),
    "harness.api.result": ("Result", "load"),
    "harness.api.running": ("run",),
    "harness.api.tuning": ("tune",),
    "harness.errors": ("Diverged", "TwinclockError", "Unfit", "UserError", "WorkerFailed", "require"),
    "harness.problems.base": ("Problem",),
    "harness.problems.layered": ("Layered",),
    "harness.rules": ("Count", "Natural", "Positive"),
    "harness.problems.batch": ("Samples",),
    "harness.core.worker": ("Worker",),
}
_MODULES = {name: module for module, names in _NAMES.items() for name in names}
__all__ = sorted(_MODULES)


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module 'twinclock' has no attribute {name!r}")
    state = random.getstate()  # importing rich draws a number
    try:
        claim(_MODULES[name].partition(".")[0])
        return getattr(import_module(_MODULES[name]), name)
    finally:
        random.setstate(state)


def __dir__() -> list[str]:
    return __all__
