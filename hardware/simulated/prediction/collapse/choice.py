"""Decides whether a prediction simulates one rank for each set of symmetric ranks, or all ranks."""

from collections.abc import Mapping, Sequence

import numpy as np

from hardware.simulated.costs.compute import Compute
from hardware.simulated.execution.description import Description
from hardware.simulated.prediction.collapse.symmetry import CannotCollapse, Symmetry, joined
from harness.core.declarations.preflight import Axis
from harness.core.program.program import Program


def find_symmetry(hardware: Description, program: Program) -> Symmetry | None:
    """Return the symmetry of the ranks, or None if all ranks must be simulated."""
    axes = () if program.servers() else program.preflight.axes  # a run with servers is never collapsed
    if _can_collapse(hardware, axes) and not _find_uneven_setting(hardware):
        return Symmetry(joined(axes))
    return None


def refuse_uneven_ranks(hardware: Description, axes: Sequence[Axis]) -> None:
    """Refuse a setting that makes ranks differ which would be simulated as one."""
    if not _can_collapse(hardware, axes):
        return
    setting = _find_uneven_setting(hardware)
    if setting:
        fix = "set hardware.collapse=none, or leave it out"
        raise CannotCollapse(f"hardware.{setting} makes ranks differ that collapse would simulate as one: {fix}")


def keeps_kinds(axes: Sequence[Axis], from_rank: Mapping[int, Compute]) -> bool:
    """Return whether all symmetric ranks have the same kind of device. `from_rank` has kinds by their first rank."""
    if not from_rank:
        return True
    stand_in_of_rank = Symmetry(axes).classes  # the simulated rank that stands for each rank
    kind_of_rank = np.searchsorted(sorted(from_rank), np.arange(len(stand_in_of_rank)), side="right")
    return bool((kind_of_rank == kind_of_rank[stand_in_of_rank]).all())


def _can_collapse(hardware: Description, axes: Sequence[Axis]) -> bool:
    has_symmetric_ranks = any(axis.alike and axis.size > 1 for axis in axes)
    return hardware.collapse == "auto" and has_symmetric_ranks and keeps_kinds(axes, hardware.compute_from_rank)


def _find_uneven_setting(hardware: Description) -> str:
    """Return the first setting that makes symmetric ranks differ; "" if there is none."""
    settings = {
        "stragglers": hardware.stragglers,
        "slowdowns": hardware.slowdowns,
        "deaths": hardware.deaths,
        "network.background": hardware.network.background,
        "network.changes": hardware.network.changes,
        "compute.jitter": any(device.jitter != "none" for device in hardware.devices),
    }
    return next((name for name, differs in settings.items() if differs), "")
