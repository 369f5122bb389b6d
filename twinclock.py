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

from twinclock_imports.openmp_binding import drop_binding_variables
from twinclock_imports.shared_names import claim

if TYPE_CHECKING:  # for editors and type checkers
    from algorithms.base import Algorithm, Axis, KnownSettings, Preflight
    from algorithms.flat import flatten_
    from algorithms.parts.combining.rules import Combining, Mean, Median, TrimmedMean
    from algorithms.parts.compression.averaging import Averaging
    from algorithms.parts.compression.bits import join_bytes, pack_bits, split_bytes, unpack_bits
    from algorithms.parts.compression.compressor import Compression, LossyCompressor
    from algorithms.parts.mixing.matrices import Mixing
    from algorithms.parts.mixing.neighbours import Neighbours
    from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer, PlainSGD
    from algorithms.parts.optimizers.schedules import Schedule
    from algorithms.parts.replica.data_parallel import DataParallel
    from algorithms.parts.replica.outer import OuterAlgorithm
    from algorithms.parts.replica.replica import Replica
    from algorithms.parts.servers.algorithm import ServerAlgorithm
    from algorithms.parts.servers.client import ServerConnection
    from algorithms.parts.servers.correspondence import Correspondence
    from algorithms.parts.servers.server import Server
    from algorithms.parts.shared_memory.shared_model import SharedModelAlgorithm
    from algorithms.parts.shared_memory.shared_replica import SharedReplica
    from algorithms.parts.step.flat_model import FlatModel
    from algorithms.parts.step.gradient import GradientAlgorithm
    from hardware.base import Hardware
    from hardware.launcher.common.steps import mark_step
    from harness.api.comparison import Comparison, compare
    from harness.api.result import Result, load
    from harness.api.running import run
    from harness.api.sweeping import sweep
    from harness.api.tuning import tune
    from harness.compare.plots.lines import Line, lines
    from harness.compare.plots.style import Axis as PlotAxis
    from harness.core.declarations.headers import announce
    from harness.core.declarations.repeats import equal_step
    from harness.core.worker import Worker
    from harness.errors import Diverged, TwinclockError, Unfit, UserError, WorkerFailed, require
    from harness.kernels.base import Kernel
    from harness.problems.base import Problem
    from harness.problems.batch import Samples
    from harness.problems.built_in.mlp import DigitsMLP
    from harness.problems.hints import Suggestion
    from harness.problems.layered import Layered
    from harness.problems.recipe import Recipe
    from harness.records.tracker import Tracker
    from harness.rules import Count, Fraction, Natural, NonNegative, Positive, optional
    from harness.sampling.splits import Split

_NAMES = {
    "algorithms.base": ("Algorithm", "Axis", "KnownSettings", "Preflight"),
    "algorithms.flat": ("flatten_",),
    "algorithms.parts.combining.rules": ("Combining", "Mean", "Median", "TrimmedMean"),
    "algorithms.parts.compression.averaging": ("Averaging",),
    "algorithms.parts.compression.bits": ("join_bytes", "pack_bits", "split_bytes", "unpack_bits"),
    "algorithms.parts.compression.compressor": ("Compression", "LossyCompressor"),
    "algorithms.parts.mixing.matrices": ("Mixing",),
    "algorithms.parts.mixing.neighbours": ("Neighbours",),
    "algorithms.parts.optimizers.built_in": ("FlatOptimizer", "Optimizer", "PlainSGD"),
    "algorithms.parts.optimizers.schedules": ("Schedule",),
    "algorithms.parts.replica.data_parallel": ("DataParallel",),
    "algorithms.parts.replica.outer": ("OuterAlgorithm",),
    "algorithms.parts.replica.replica": ("Replica",),
    "algorithms.parts.servers.algorithm": ("ServerAlgorithm",),
    "algorithms.parts.servers.client": ("ServerConnection",),
    "algorithms.parts.servers.correspondence": ("Correspondence",),
    "algorithms.parts.servers.server": ("Server",),
    "algorithms.parts.shared_memory.shared_model": ("SharedModelAlgorithm",),
    "algorithms.parts.shared_memory.shared_replica": ("SharedReplica",),
    "algorithms.parts.step.flat_model": ("FlatModel",),
    "algorithms.parts.step.gradient": ("GradientAlgorithm",),
    "hardware.base": ("Hardware",),
    "hardware.launcher.common.steps": ("mark_step",),
    "harness.api.comparison": ("Comparison", "compare"),
    "harness.api.result": ("Result", "load"),
    "harness.api.running": ("run",),
    "harness.api.sweeping": ("sweep",),
    "harness.api.tuning": ("tune",),
    "harness.compare.plots.lines": ("Line", "lines"),
    "harness.compare.plots.style": ("PlotAxis",),
    "harness.core.declarations.headers": ("announce",),
    "harness.core.declarations.repeats": ("equal_step",),
    "harness.core.worker": ("Worker",),
    "harness.errors": ("Diverged", "TwinclockError", "Unfit", "UserError", "WorkerFailed", "require"),
    "harness.kernels.base": ("Kernel",),
    "harness.problems.base": ("Problem",),
    "harness.problems.batch": ("Samples",),
    "harness.problems.hints": ("Suggestion",),
    "harness.problems.layered": ("Layered",),
    "harness.problems.built_in.mlp": ("DigitsMLP",),
    "harness.problems.recipe": ("Recipe",),
    "harness.records.tracker": ("Tracker",),
    "harness.rules": ("Count", "Fraction", "Natural", "NonNegative", "Positive", "optional"),
    "harness.sampling.splits": ("Split",),
}
_DEFINED_AS = {"PlotAxis": "Axis"}  # `Axis` here is an axis of the mesh of workers
_MODULES = {name: module for module, names in _NAMES.items() for name in names}
__all__ = sorted(_MODULES)

drop_binding_variables()  # the script's next line may import torch


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module 'twinclock' has no attribute {name!r}")
    state = random.getstate()  # importing rich draws a number
    try:
        claim(_MODULES[name].partition(".")[0])  # a user may have a package of the same name, such as `algorithms`
        return getattr(import_module(_MODULES[name]), _DEFINED_AS.get(name, name))
    finally:
        random.setstate(state)


def __dir__() -> list[str]:
    return __all__
