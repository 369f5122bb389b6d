"""Which cases `make test`, `make test-ci` and `make test-all` run."""

import re
import subprocess
import sys

from commands import ROOT
from tiers.choosing import Case, choose_tiers
from tiers.selecting import NUM_SLICES, TABLE, TIERS, assign_tiers, read_rows

TOY = """import pytest
def test_new(): pass
def test_long(): pass
@pytest.mark.ci
def test_with_packages(): pass
@pytest.mark.parametrize("number", [0, pytest.param(1, marks=pytest.mark.slow), 2])
def test_product(number): pass
@pytest.mark.slow
@pytest.mark.parametrize("number", [0, 1])
def test_only_slow(number): pass
@pytest.mark.slow
@pytest.mark.parametrize("number", [0, 1])
def test_listed_slow(number): pass
"""
ROWS = """ci\t9\ttest_toy.py::test_long
all\t9\ttest_toy.py::test_product[2]
all\t9\ttest_toy.py::test_listed_slow[0]
ci\t2\ttest_toy.py::test_listed_slow[1]
"""


def test_each_case_has_one_tier_and_ci_runs_every_function(tmp_path):
    (tmp_path / "test_toy.py").write_text(TOY)
    (tmp_path / "rows.tsv").write_text(ROWS)
    command = [sys.executable, "-m", "pytest", "-ptiers.selecting", "--collect-only", "-q", "--tier-table=rows.tsv"]
    environment = {"PYTHONPATH": str(ROOT / "tests"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    selected = {}
    for tier in TIERS:
        printed = subprocess.check_output([*command, f"--tier={tier}"], cwd=tmp_path, env=environment, text=True)
        selected[tier] = re.findall(r"^test_toy.py::test_(\S+)$", printed, re.M)
    assert selected == {
        "test": ["new", "product[0]"],
        "ci": ["long", "with_packages", "only_slow[0]", "listed_slow[1]"],
        "all": ["product[1]", "product[2]", "only_slow[1]", "listed_slow[0]"],
    }


def test_the_slices_share_the_long_functions_whose_cases_are_all_slow():
    rows = [["ci", str(4 + number), f"test_{number}"] for number in range(2 * NUM_SLICES)]
    markers = {case: {"slow"} for _, _, case in rows}
    assigned = [assign_tiers(markers, rows, number) for number in range(NUM_SLICES)]
    slices = [[case for case, tier in tiers.items() if tier == "ci"] for tiers in assigned]
    assert [len(cases) for cases in slices] == [2] * NUM_SLICES
    assert {case for cases in slices for case in cases} == markers.keys()


def test_the_table_names_only_functions_that_exist():
    """A renamed function counts as quick until its rows are renamed too."""
    listed = {case.partition("[")[0] for _, _, case in read_rows(ROOT / TABLE)}
    defined = {
        f"{path.relative_to(ROOT)}::{name}"
        for path in (ROOT / "tests").rglob("test_*.py")
        for name in re.findall(r"^def (test\w+)", path.read_text(), re.M)
    }
    assert listed and sorted(listed - defined) == []


def test_ci_keeps_every_function_and_every_block_and_spends_the_rest_of_its_budget_on_new_paths():
    measured = {  # seconds, blocks
        "quick": (0.1, {1}),
        "a[wide]": (2, {1, 2, 3, 4}),
        "a[rare]": (9, {5}),
        "a[same]": (1, {2}),
        "b[cheap]": (1, {1}),
        "b[other path]": (3, {2, 3}),
        "b[long]": (9, {4}),
    }
    cases = [Case(name, cpu_s, False, frozenset(blocks)) for name, (cpu_s, blocks) in measured.items()]
    least = choose_tiers(cases, test_budget_s=3, ci_budget_s=0)
    assert [name for name, tier in least.items() if tier == "test"] == ["quick", "a[wide]"]
    assert [name for name, tier in least.items() if tier == "ci"] == ["a[rare]", "b[cheap]"]
    assert choose_tiers(cases, test_budget_s=3, ci_budget_s=20) == least | {"b[other path]": "ci"}
