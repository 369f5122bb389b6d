"""Pairs each real cell with the simulated cells that train the same."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.machines import is_another_machine
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import extent, goal, list_shared_versions, schedule, settings
from harness.records.canonical import find_class_name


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
        if self.real is None or self.simulated is None:
            return False
        return is_another_machine(self.simulated.first_run, self.real.first_run)


def twins(cells: Sequence[Cell]) -> list[Twins]:
    """Pair real cells with simulated ones; a cell that has no twin stands alone.

    Twins share the algorithm, problem, workers and a seed, the target, the budget with its evaluations, the schedule of
    checkpoints and faults, the number of hosts, and the values of all hardware settings that both have.

    Namesakes are paired first: `numa2` with `sim_numa2`, and `cpu` with `sim_cpu` and `sim_here`. A real cell without a
    namesake is paired with every simulated machine that is left. One whose namesake models another machine is also
    paired with a model of its own machine. A simulated cell is paired once: with the most similar real one.
    """
    identities = {id(cell): _list_identities(cell) for cell in cells}
    real_cells = [cell for cell in cells if cell.kind == "real"]
    simulated_cells = [cell for cell in cells if cell.kind != "real"]
    candidates: dict[int, list[Cell]] = {}  # the real cells that train the same, by the id of the simulated cell
    for simulated in simulated_cells:
        candidates[id(simulated)] = []
        for real in real_cells:
            if identities[id(real)] & identities[id(simulated)] and not unlike(real, simulated):
                candidates[id(simulated)].append(real)
    pairs = _pair_cells(simulated_cells, candidates, earlier_pairs=[], by_name=True)
    pairs += _pair_cells(simulated_cells, candidates, earlier_pairs=pairs, by_name=False)
    paired = _collect_cell_ids(pairs)
    for cell in cells:
        if id(cell) in paired:
            continue
        pairs.append(Twins(real=cell, simulated=None) if cell.kind == "real" else Twins(real=None, simulated=cell))
    return pairs


def _pair_cells(
    simulated_cells: Sequence[Cell], candidates: Mapping[int, list[Cell]], earlier_pairs: Sequence[Twins], by_name: bool
) -> list[Twins]:
    """Pair the simulated cells that are in no earlier pair with their most similar candidates that are still free.

    Args:
        by_name: whether only namesakes are paired.
    """
    paired = _collect_cell_ids(earlier_pairs)
    with_true_twin = {id(pair.real) for pair in earlier_pairs if not pair.is_another_machine}
    pairs = []
    for simulated in simulated_cells:
        if id(simulated) in paired:
            continue
        free = []
        for real in candidates[id(simulated)]:
            # A model of another machine needs a real cell without any twin. A true model needs one without a true twin.
            taken = paired if Twins(real, simulated).is_another_machine else with_true_twin
            if id(real) not in taken and (not by_name or _are_namesakes(real, simulated)):
                free.append(real)
        if free:
            closest = min(free, key=partial(_measure_distance, simulated))
            pairs.append(Twins(closest, simulated))
    return pairs


def _collect_cell_ids(pairs: Sequence[Twins]) -> set[int]:
    ids: set[int] = set()
    for pair in pairs:
        ids.update(map(id, pair.cells))
    return ids


def unlike(real: Cell, simulated: Cell) -> list[tuple[str, Any, Any]]:
    """Return the hardware settings that both cells have but with different values, as (name, real, simulated)."""
    # A YAML file may leave out these settings, and they still tell two machines apart.
    real_settings = {"hardware.stragglers": "{}", "hardware.tf32": None} | settings(real.first_run.manifest, "hardware")
    simulated_settings = {"hardware.tf32": None} | settings(simulated.first_run.manifest, "hardware")
    if real_settings.get("hardware.network") == "Links" and simulated_settings.get("hardware.network") == "Switch":
        del real_settings["hardware.network"]  # these two classes describe the same network, each on its clock
    transport = simulated_settings.pop("hardware.transport", None)  # it may be "auto", so it is compared apart
    differences = []
    for name, value in real_settings.items():
        if simulated_settings.get(name, value) != value:
            differences.append((name, value, simulated_settings[name]))
    if transport:
        differences += _compare_transports(real.first_run, simulated.first_run)
    return differences + _compare_hosts(real.first_run, simulated.first_run)


def _compare_hosts(real: ComparedRun, simulated: ComparedRun) -> list[tuple[str, Any, Any]]:
    """Return the difference if a simulation of CPUs spreads its ranks over hosts differently from the real run."""
    # Each rank's address tells its host, even among network namespaces. A run on one host may have recorded none.
    addresses = real.manifest.get("facts", {}).get("addresses") or [""] * real.num_workers
    hardware = simulated.config.get("hardware", {})
    per_host = hardware.get("network", {}).get("devices_per_host")
    if hardware.get("memory"):  # a model of shared memory is one host with all ranks
        per_host = len(addresses)
    elif not per_host or find_class_name(hardware.get("protocol", {})) != "Gloo":  # it models no hosts, or no CPUs
        return []
    used = sorted(Counter(addresses).values())
    modelled = sorted(Counter(rank // per_host for rank in range(len(addresses))).values())
    if len(used) != len(modelled):
        return [("the number of hosts", len(used), len(modelled))]
    return [] if used == modelled else [("the number of ranks on each host", used, modelled)]


def _compare_transports(real: ComparedRun, simulated: ComparedRun) -> list[tuple[str, Any, Any]]:
    """Return the difference if the real run sent tensors by another transport than the one that is modelled."""
    modelled = simulated.config["hardware"].get("protocol", {}).get("transport", "gloo")
    used = real.manifest.get("facts", {}).get("transport", "gloo")
    if real.summary.get("comm/bytes_total") and used != modelled:
        return [("hardware.transport", used, modelled)]
    return []


def _list_identities(cell: Cell) -> set[tuple]:
    """Return the keys by which twins are matched. Two cells train the same if they have a key in common.

    A key is a hash of what a run trains (`pair_id` or `settings_id`), with the settings it omits.
    """
    config = cell.first_run.config
    values = goal(config) | schedule(config) | list_shared_versions(cell.first_run.manifest)
    if not cell.first_run.is_script:  # the twins of a script may stop after different steps
        values |= extent(config)  # the budget, and how often the run is evaluated
    shared_settings = frozenset(values.items())
    identities: set[tuple] = set()
    for run in cell.runs:
        identities.add((run.pair_id, shared_settings))
        identities.add((run.settings_id, shared_settings))
    return identities


def _measure_distance(simulated: Cell, real: Cell) -> tuple:
    """Return a sort key that is smallest for the real cell that a simulated one describes best."""
    modelled = simulated.first_run.manifest
    measured = real.first_run.manifest
    differing = settings(modelled, "algorithm").items() ^ settings(measured, "algorithm").items()  # in only one of them
    has_other_algorithm = simulated.option != real.option
    has_other_placement = _read_placement(simulated) != _read_placement(real)
    is_elsewhere = modelled.get("host", {}).get("cpu") != measured.get("host", {}).get("cpu")
    common_seeds = {run.seed for run in simulated.runs} & {run.seed for run in real.runs}
    return len(differing), has_other_algorithm, has_other_placement, is_elsewhere, real.is_disturbed, -len(common_seeds)


def _are_namesakes(real: Cell, simulated: Cell) -> bool:
    """Return whether two cells name the same machine. With other sockets or policies, `sim_here` is not `cpu`."""
    if _name_machine(real) != _name_machine(simulated):
        return False
    if simulated.hardware.startswith("sim_here"):
        return _read_placement(real) == _read_placement(simulated)
    return True


def _read_placement(cell: Cell) -> tuple:
    """Return the number of sockets, the pin policy and the memory policy, such as "bind" for "bind:1"."""
    run = cell.first_run
    hardware = run.config.get("hardware", {})
    placement = hardware.get("memory") or hardware  # a simulation has these settings in its model of memory
    cores = run.manifest.get("facts", {}).get("topology") or ()
    sockets = placement.get("sockets", len({core["socket"] for core in cores}))
    return sockets, placement.get("pin_policy"), str(placement.get("memory_policy")).partition(":")[0]


def _name_machine(cell: Cell) -> str:
    name = cell.hardware.partition("(")[0]
    if name == "sim_here":
        return "cpu"
    return name.removeprefix("sim_")
