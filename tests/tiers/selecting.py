"""A pytest plugin: `--tier=test` and `--tier=ci` keep the cases of `make test` and of `make test-ci`.

A case has the tier that cases.tsv gives it. Any other case is quick or new, and has the tier `test`. The marker `ci`
or `slow` moves a case to the tier `ci` or `all`. If all cases of a function are in the tier `all`, CI runs one of
them: the first that the table lists under `ci`, or else the first.
"""

from collections import Counter, defaultdict
from pathlib import Path

import pytest

TIERS = ("test", "ci", "all")
TABLE = "tests/tiers/cases.tsv"


def pytest_addoption(parser):
    parser.addoption("--tier", choices=TIERS, action="append", help="run only the cases of this tier")
    parser.addoption("--tier-table", default=TABLE, help="the file that lists the tiers of cases")


@pytest.hookimpl(trylast=True)  # after -m and -k
def pytest_collection_modifyitems(config, items):
    if not (wanted := config.getoption("tier")):
        return
    rows = read_rows(config.rootpath / config.getoption("tier_table"))
    markers = {item.nodeid: {marker.name for marker in item.iter_markers()} for item in items}
    tiers = assign_tiers(markers, {case: tier for tier, _, case in rows})
    config.hook.pytest_deselected(items=[item for item in items if tiers[item.nodeid] not in wanted])
    items[:] = [item for item in items if tiers[item.nodeid] in wanted]

    files_s = Counter()
    for tier, cpu_s, case in rows:
        files_s[case.partition("::")[0]] += float(cpu_s) if tier in wanted else 0
    items.sort(key=lambda item: -files_s[item.nodeid.partition("::")[0]])  # so that the workers end together


def read_rows(path: Path) -> list[list[str]]:
    """Return the tier, the processor time and the name of each case that the table lists."""
    return [line.split("\t") for line in path.read_text().splitlines() if not line.startswith("#")]


def assign_tiers(markers: dict[str, set[str]], listed: dict[str, str]) -> dict[str, str]:
    """Return the tier of each case, given its markers and the table."""
    tiers = {}
    for case, names in markers.items():
        marked = "all" if "slow" in names else "ci" if "ci" in names else "test"
        tiers[case] = max(marked, listed.get(case, "test"), key=TIERS.index)
    for cases in group_by_function(tiers).values():
        if all(tiers[case] == "all" for case in cases):
            chosen = next((case for case in cases if listed.get(case) == "ci"), cases[0])
            tiers[chosen] = "ci"
    return tiers


def group_by_function(cases) -> dict[str, list[str]]:
    """Return the names of cases by the name of their test function."""
    groups = defaultdict(list)
    for case in cases:
        groups[case.partition("[")[0]].append(case)
    return groups
