"""Finds the settings in which the rows of a ranking differ although their labels do not say so.

These are mostly defaults that depend on the algorithm or on the workers. Each gets a column, and so does each
setting that a tuning has chosen.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from harness.compare.grouping.cells import Cell
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.run import REPETITION
from harness.compare.reading.settings import UNSET, settings

RATE = "algorithm.learning_rate"
BATCH = "algorithm.batch_size"  # the global batch has a column of its own
TUNED_SETTINGS = "tuned_settings"  # a tuning adds this key to the manifests that it ranks, but stores it in no file


def find_unnamed_settings(table: RankingTable) -> dict[int, dict[str, Any]]:
    """Return the settings of the training in which cells differ although no label says so, by the cell's id."""
    cells = [line.cell for line in table.lines]
    # A manifest's "suited" lists the settings whose defaults were replaced to suit the run, as a learning rate may be.
    # `settings` hides their values. They are needed here, so it gets a manifest with an empty list.
    values = {id(cell): settings({**cell.first_run.manifest, "suited": ()}, "algorithm") for cell in cells}
    names = {RATE}  # the settings that may need a column
    tuned: set[str] = set()
    cells_by_algorithm: dict[str, list[Cell]] = {}
    for cell in cells:
        names.update(cell.first_run.manifest.get("suited", ()))
        tuned.update(cell.first_run.manifest.get(TUNED_SETTINGS, ()))
        cells_by_algorithm.setdefault(cell.option, []).append(cell)
    for variants in cells_by_algorithm.values():
        names |= _find_hidden_differences(variants, values)
    unnamed: dict[int, dict[str, Any]] = {id(cell): {} for cell in cells}
    for name in sorted(names - {BATCH} | tuned):
        cells_with_it = [cell for cell in cells if values[id(cell)].get(name, UNSET) != UNSET]
        varies = len({values[id(cell)][name] for cell in cells_with_it}) > 1
        is_named = all(_is_named(name, cell) for cell in cells_with_it)
        if (varies or name in tuned) and not is_named and table.first_run.roles.get(name) != REPETITION:
            for cell in cells_with_it:
                unnamed[id(cell)][name] = values[id(cell)][name]
    return unnamed


def _find_hidden_differences(variants: Sequence[Cell], values: Mapping[int, Mapping[str, Any]]) -> set[str]:
    """Return the settings in which one algorithm's cells differ, unless a label has the setting or its component."""
    differences: set[str] = set()
    for cell in variants[1:]:
        unshared_items = values[id(cell)].items() ^ values[id(variants[0])].items()
        differences.update(name for name, _ in unshared_items)
    labelled = {name for name in differences if any(_is_named(name, cell) for cell in variants)}
    # A label with `optimizer=adam` also accounts for the settings below it, such as `algorithm.optimizer.weight_decay`.
    labelled_prefixes = tuple(f"{name}." for name in labelled)
    return {name for name in differences - labelled if not name.startswith(labelled_prefixes)}


def _is_named(setting: str, cell: Cell) -> bool:
    return f"{setting.rpartition('.')[2]}=" in cell.algorithm  # a label such as "local_sgd(period=4)"
