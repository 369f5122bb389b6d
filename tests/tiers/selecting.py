"""A pytest plugin: `--tier=test` and `--tier=ci` keep the cases of `make test` and of `make test-ci`.

A case has the tier that cases.tsv gives it. Any other case is quick or new, and has the tier `test`. The marker `ci`
or `slow` moves a case to the tier `ci` or `all`. If all cases of a function are in the tier `all`, CI runs one of
them. Those that take longer than `LONG_S` are divided into slices, and the hash of the commit chooses one slice.
"""

import subprocess
from collections import Counter, defaultdict
from pathlib import Path

import pytest

TIERS = ("test", "ci", "all")
TABLE = "tests/tiers/cases.tsv"
LONG_S = 3.0
NUM_SLICES = 4  # all slices together would add six minutes to CI


def pytest_addoption(parser):
    parser.addoption("--tier", choices=TIERS, action="append", help="run only the cases of this tier")
    parser.addoption("--tier-table", default=TABLE, help="the file that lists the tiers of cases")
    parser.addoption("--tier-slice", type=int, help="the slice of long, slow cases; by default the commit chooses it")


@pytest.hookimpl(trylast=True)  # after -m and -k
def pytest_collection_modifyitems(config, items):
    if not (wanted := config.getoption("tier")):
        return
    rows = read_rows(config.rootpath / config.getoption("tier_table"))
    markers = {item.nodeid: {marker.name for marker in item.iter_markers()} for item in items}
    slice_number = config.getoption("tier_slice")
    tiers = assign_tiers(markers, rows, read_commit_number(config.rootpath) if slice_number is None else slice_number)
    config.hook.pytest_deselected(items=[item for item in items if tiers[item.nodeid] not in wanted])
    items[:] = [item for item in items if tiers[item.nodeid] in wanted]

    files_s = Counter()
    for _, cpu_s, case in rows:
        files_s[case.partition("::")[0]] += float(cpu_s) if tiers.get(case) in wanted else 0
    items.sort(key=lambda item: -files_s[item.nodeid.partition("::")[0]])  # so that the workers end together


def read_rows(path: Path) -> list[list[str]]:
    """Return the tier, the processor time and the name of each case that the table lists."""
    return [line.split("\t") for line in path.read_text().splitlines() if not line.startswith("#")]


def assign_tiers(markers: dict[str, set[str]], rows: list[list[str]], slice_number: int) -> dict[str, str]:
    """Return the tier of each case, given its markers and the rows of the table."""
    listed = {case: tier for tier, _, case in rows}
    times_s = {case: float(cpu_s) for _, cpu_s, case in rows}
    tiers = {}
    for case, names in markers.items():
        marked = "all" if "slow" in names else "ci" if "ci" in names else "test"
        tiers[case] = max(marked, listed.get(case, "test"), key=TIERS.index)
    left_out = [cases for cases in group_by_function(tiers).values() if all(tiers[case] == "all" for case in cases)]
    chosen = [next((case for case in cases if listed.get(case) == "ci"), cases[0]) for cases in left_out]
    short = [case for case in chosen if times_s.get(case, 0) <= LONG_S]
    long = sorted((case for case in chosen if case not in short), key=times_s.get)
    return tiers | dict.fromkeys([*short, *long[slice_number % NUM_SLICES :: NUM_SLICES]], "ci")


def read_commit_number(folder: Path) -> int:
    """Return the hash of the folder's commit as a number; 0 without git or a repository."""
    try:
        return int(subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=folder, stderr=subprocess.DEVNULL), 16)
    except (OSError, subprocess.CalledProcessError):
        return 0


def group_by_function(cases) -> dict[str, list[str]]:
    """Return the names of cases by the name of their test function."""
    groups = defaultdict(list)
    for case in cases:
        groups[case.partition("[")[0]].append(case)
    return groups
