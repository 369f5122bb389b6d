"""Twinclock from Python and notebooks. docs/reference/python.md lists this public interface.

    import twinclock

    real = twinclock.run("algorithm=ddp", "problem=digits_mlp", "hardware=cpu", "hardware.num_workers=2")
    simulated = twinclock.run("algorithm=ddp", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2")
    print(twinclock.compare(real, simulated))

A name is imported at its first use, since torch takes seconds.
"""

import random
import types
from typing import Any

from twinclock_imports.openmp_binding import drop_binding_variables
from twinclock_imports.shared_names import claim

_NOT_PUBLIC = set(globals())
_exports: dict[str, tuple[str, Any]] = {}  # for each public name, the package to claim and the lazy import


def _export_imports(package: str) -> None:
    """Move the lazy imports above this call out of the globals, so that Python asks `__getattr__` for them.

    A user may have a package with the name of ours, so ours has to be claimed before such an import is resolved.
    """
    for name in globals().keys() - _NOT_PUBLIC:
        if not name.startswith("_"):
            _exports[name] = package, globals().pop(name)


lazy from algorithms.base import Algorithm, Axis, KnownSettings, Preflight
lazy from algorithms.flat import flatten_
lazy from algorithms.parts.combining.rules import Combining, Mean, Median, TrimmedMean
lazy from algorithms.parts.compression.averaging import Averaging
lazy from algorithms.parts.compression.bits import join_bytes, pack_bits, split_bytes, unpack_bits
lazy from algorithms.parts.compression.compressor import Compression, LossyCompressor
lazy from algorithms.parts.mixing.matrices import Mixing
lazy from algorithms.parts.mixing.neighbours import Neighbours
lazy from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer, PlainSGD
lazy from algorithms.parts.optimizers.schedules import Schedule
lazy from algorithms.parts.replica.data_parallel import DataParallel
lazy from algorithms.parts.replica.outer import OuterAlgorithm
lazy from algorithms.parts.replica.replica import Replica
lazy from algorithms.parts.servers.algorithm import ServerAlgorithm
lazy from algorithms.parts.servers.client import ServerConnection
lazy from algorithms.parts.servers.correspondence import Correspondence
lazy from algorithms.parts.servers.server import Server
lazy from algorithms.parts.shared_memory.shared_model import SharedModelAlgorithm
lazy from algorithms.parts.shared_memory.shared_replica import SharedReplica
lazy from algorithms.parts.step.flat_model import FlatModel
lazy from algorithms.parts.step.gradient import GradientAlgorithm

_export_imports("algorithms")

lazy from hardware.base import Hardware
lazy from hardware.launcher.common.steps import mark_step
lazy from harness.api.comparison import Comparison, compare
lazy from harness.api.result import Result, load
lazy from harness.api.running import run
lazy from harness.api.sweeping import sweep
lazy from harness.api.tuning import tune
lazy from harness.compare.plots.lines import Line, lines
lazy from harness.compare.plots.style import PlotAxis
lazy from harness.core.declarations.headers import announce
lazy from harness.core.declarations.repeats import equal_step
lazy from harness.core.worker import Worker
lazy from harness.errors import Diverged, TwinclockError, Unfit, UserError, WorkerFailed, require
lazy from harness.kernels.base import Kernel
lazy from harness.problems.base import Problem
lazy from harness.problems.batch import Samples
lazy from harness.problems.built_in.mlp import DigitsMLP
lazy from harness.problems.hints import Suggestion
lazy from harness.problems.layered import Layered
lazy from harness.problems.recipe import Recipe
lazy from harness.records.tracker import Tracker
lazy from harness.rules import Count, Fraction, Natural, NonNegative, Positive, optional
lazy from harness.sampling.splits import Split

_export_imports("harness")  # `hardware` is always claimed with it
__all__ = sorted(_exports)

drop_binding_variables()  # the script's next line may import torch


def __getattr__(name: str) -> Any:
    if name not in _exports:
        raise AttributeError(f"module 'twinclock' has no attribute {name!r}")
    package, exported = _exports[name]
    state = random.getstate()  # importing rich draws a number
    try:
        claim(package)
        # Python binds a name at once if its module has been imported. If that module is a user's, `claim` has raised.
        return exported.resolve() if isinstance(exported, types.LazyImportType) else exported
    finally:
        random.setstate(state)


def __dir__() -> list[str]:
    return __all__
