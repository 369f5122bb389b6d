"""Groups runs: a cell holds runs that differ only in seed or repetition; twins are a real and a simulated cell."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from harness.compare.labels import COLUMNS, extent, goal, schedule, settings
from harness.compare.machines import is_another_machine
from harness.compare.runs import Run


@dataclass(frozen=True)
class Cell:
    """One or more runs that are equal in everything but seed and repetition.

    Args:
        replaced: disturbed runs that do not count, because their seeds were repeated with less disturbance.
    """

    runs: Sequence[Run]
    replaced: Sequence[Run] = ()

    @property
    def is_disturbed(self) -> bool:
        """Whether one of the runs shared its cores with other programs."""
        return any(run.is_disturbed for run in self.runs)

    @property
    def has_blown_up(self) -> bool:
        """Whether one of the runs blew up or diverged. The cell then has no speedup."""
        return any(run.has_blown_up for run in self.runs)

    @property
    def kind(self) -> str:
        """The clock of the runs: "real" or "simulated"."""
        return self.runs[0].kind

    @property
    def problem(self) -> str:
        """The problem of all runs."""
        return self.runs[0].problem

    @property
    def algorithm(self) -> str:
        """The algorithm of all runs, with its non-default settings."""
        return self.runs[0].algorithm

    @property
    def option(self) -> str:
        """The algorithm of all runs without its settings, such as `hogwild`."""
        return self.runs[0].manifest["tags"][0]

    @property
    def hardware(self) -> str:
        """The hardware of all runs, with the settings that vary in the comparison."""
        return self.runs[0].hardware

    @property
    def num_workers(self) -> int:
        """The number of workers of each run."""
        return self.runs[0].num_workers

    def values(self, key: str) -> list[float]:
        """Return the values of a key of `summary.json`, from the runs that have the key."""
        return [run.summary[key] for run in self.runs if key in run.summary]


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


def cells(runs: Sequence[Run]) -> list[Cell]:
    """Group runs that differ only in seed or repetition, in order of first appearance."""
    found: dict[tuple, list[Run]] = {}
    for run in runs:
        # Labels hide the algorithm's defaults, but another release may have given it others.
        hidden = [key for key in run.manifest.get("suited", ()) if not key.startswith("algorithm.")]
        same = [frozenset(settings({**run.manifest, "suited": hidden}, column).items()) for column in COLUMNS]
        same.append(frozenset(run.manifest.get("changes", ())))
        found.setdefault((run.kind, *run.manifest["tags"][:3], run.num_workers, *same), []).append(run)
    return [least_disturbed(each) for each in found.values()]


def least_disturbed(runs: Sequence[Run]) -> Cell:
    """Return a cell of the least disturbed repetitions of each seed."""
    marks = [(run.is_disturbed, run.has_disturbed_baseline) for run in runs]
    least: dict[int, tuple[bool, bool]] = {}
    for run, mark in zip(runs, marks, strict=True):
        least[run.seed] = min(mark, least.get(run.seed, mark))
    kept = tuple(run for run, mark in zip(runs, marks, strict=True) if mark == least[run.seed])
    return Cell(kept, tuple(run for run, mark in zip(runs, marks, strict=True) if mark != least[run.seed]))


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
    own, other = (settings(cell.runs[0].manifest, "hardware") for cell in (real, simulated))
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
    config = cell.runs[0].manifest["config"]
    same = frozenset((goal(config) | schedule(config) | ({} if cell.runs[0].is_script else extent(config))).items())
    return {(key, same) for run in cell.runs for key in (run.pair_id, run.settings_id)}


def _distance(simulated: Cell, real: Cell) -> tuple:
    """Return a sort key that is smallest for the real cell that a simulated one describes best."""
    first, second = (cell.runs[0].manifest for cell in (simulated, real))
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
    manifest = cell.runs[0].manifest
    hardware = manifest["config"].get("hardware", {})
    own = hardware.get("memory") or hardware
    cores = manifest.get("facts", {}).get("topology") or ()
    sockets = own.get("sockets", len({core["socket"] for core in cores}))
    return sockets, own.get("pin_policy"), str(own.get("memory_policy")).partition(":")[0]


def _machine(cell: Cell) -> str:
    name = cell.hardware.partition("(")[0]
    return "cpu" if name == "sim_here" else name.removeprefix("sim_")
