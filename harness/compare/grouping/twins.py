"""Pairs each real cell with the simulated cells that train the same."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.machines import is_another_machine
from harness.compare.reading.run import Run
from harness.compare.reading.settings import VERSIONS, extent, goal, schedule, settings


@dataclass(frozen=True)
class Twins:
    """A row of the table: a real cell, a simulated one, or both, which then train the same."""

    real: Cell | None
    simulated: Cell | None

    @property
    def cells(self) -> list[Cell]:
        """The cells that exist; the real one first."""
        return [cell for cell in (self.real, self.simulated) if cell is not None]

    @property
    def is_another_machine(self) -> bool:
        """Whether the simulated cell models another machine than the real one had, so that they are no true twins."""
        return bool(self.real and self.simulated and is_another_machine(self.simulated.runs[0], self.real.runs[0]))


def twins(cells: Sequence[Cell]) -> list[Twins]:
    """Pair real cells with simulated ones; a cell that has no twin stands alone.

    Twins share an identity, the target, the budget with its evaluations, the schedule of checkpoints and faults, and
    the values of all hardware settings that both have. The twin of `numa2` is `sim_numa2` if there is one, and the
    twins of `cpu` are `sim_cpu` and `sim_here`. Otherwise a real cell is paired with every simulated machine that has
    no such namesake, and always with a model of its own machine if its namesake models another one. A simulated cell is
    paired once: with the most similar real one.
    """
    shared = {id(cell): _identities(cell) for cell in cells}
    real = [cell for cell in cells if cell.kind == "real"]
    simulated = [cell for cell in cells if cell.kind != "real"]
    able = {
        id(other): [one for one in real if shared[id(one)] & shared[id(other)] and not unlike(one, other)]
        for other in simulated
    }
    pairs: list[Twins] = []
    for by_name in (True, False):
        settled = {id(cell) for pair in pairs for cell in pair.cells}
        has_true_twin = {id(pair.real) for pair in pairs if not pair.is_another_machine}
        for other in (each for each in simulated if id(each) not in settled):
            free = (
                one
                for one in able[id(other)]
                if id(one) not in (settled if Twins(one, other).is_another_machine else has_true_twin)
            )
            if found := [one for one in free if not by_name or _are_namesakes(one, other)]:
                pairs.append(Twins(min(found, key=partial(_distance, other)), other))
    paired = {id(cell) for pair in pairs for cell in pair.cells}
    alone = [cell for cell in cells if id(cell) not in paired]
    return pairs + [Twins(cell, None) if cell.kind == "real" else Twins(None, cell) for cell in alone]


def unlike(real: Cell, simulated: Cell) -> list[tuple[str, Any, Any]]:
    """Return the hardware settings that both cells have but with different values, as (name, value, value)."""
    own, other = (settings(cell.first_run.manifest, "hardware") for cell in (real, simulated))
    if (own.get("hardware.network"), other.get("hardware.network")) == ("Links", "Switch"):
        del own["hardware.network"]  # these two classes describe the same network, each on its clock
    transports = _compare_transports(real.runs[0], simulated.runs[0]) if other.pop("hardware.transport", None) else []
    return [(name, value, other[name]) for name, value in own.items() if other.get(name, value) != value] + transports


def _compare_transports(real: Run, simulated: Run) -> list[tuple[str, Any, Any]]:
    """Return the difference if two runs have exchanged tensors in different ways. `auto` may mean either."""
    modelled = simulated.manifest["config"]["hardware"].get("protocol", {}).get("transport", "gloo")
    used = real.manifest.get("facts", {}).get("transport", "gloo")
    return [("hardware.transport", used, modelled)] if real.summary.get("comm/bytes_total") and used != modelled else []


def _identities(cell: Cell) -> set[tuple]:
    """Return the keys by which twins are matched: `pair_id` or `settings_id`, and the settings that these lack.

    The twins of a script may stop after different steps.
    """
    config = cell.first_run.config
    values = goal(config) | schedule(config) | cell.first_run.manifest.get(VERSIONS, {})
    if not cell.first_run.is_script:
        values |= extent(config)
    same = frozenset(values.items())
    return {(key, same) for run in cell.runs for key in (run.pair_id, run.settings_id)}


def _distance(simulated: Cell, real: Cell) -> tuple:
    """Return a sort key that is smallest for the real cell that a simulated one describes best."""
    first, second = (cell.first_run.manifest for cell in (simulated, real))
    differing = settings(first, "algorithm").items() ^ settings(second, "algorithm").items()
    is_elsewhere = first.get("host", {}).get("cpu") != second.get("host", {}).get("cpu")
    seeds = {run.seed for run in simulated.runs} & {run.seed for run in real.runs}
    is_other = simulated.option != real.option, _seats(simulated) != _seats(real)
    return len(differing), *is_other, is_elsewhere, real.is_disturbed, -len(seeds)


def _are_namesakes(real: Cell, simulated: Cell) -> bool:
    """Return whether two cells name the same machine. With other sockets or policies, `sim_here` is not `cpu`."""
    is_here = simulated.hardware.startswith("sim_here")
    return _machine(real) == _machine(simulated) and (not is_here or _seats(real) == _seats(simulated))


def _seats(cell: Cell) -> tuple:
    """Return the number of sockets, the pin policy and the kind of memory policy, on either clock."""
    manifest = cell.first_run.manifest
    hardware = manifest["config"].get("hardware", {})
    own = hardware.get("memory") or hardware
    cores = manifest.get("facts", {}).get("topology") or ()
    sockets = own.get("sockets", len({core["socket"] for core in cores}))
    return sockets, own.get("pin_policy"), str(own.get("memory_policy")).partition(":")[0]


def _machine(cell: Cell) -> str:
    name = cell.hardware.partition("(")[0]
    return "cpu" if name == "sim_here" else name.removeprefix("sim_")
