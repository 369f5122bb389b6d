"""The slice of the slow tests that CI runs: the same for a commit, bounded, and in time all of them."""

import re
import subprocess
import sys

import pytest
from commands import ROOT
from slow_slice import BUDGET_S, LONG_S, USUAL_S, chosen, expected_s

NAMES = [f"test_whole_lectures[{number}]" for number in range(12)] + [f"test_short[{n}]" for n in range(500)]
TOY = """import pytest
def test_fast(): pass
@pytest.mark.slow
@pytest.mark.parametrize("number", range(1000))
def test_slow(number): pass
"""


def test_slices_fill_their_budget_and_together_have_every_test():
    slices = [chosen(NAMES, seed) for seed in range(60)]
    assert all(BUDGET_S - USUAL_S < sum(map(expected_s, each)) <= BUDGET_S for each in slices)
    assert set().union(*slices) == set(NAMES)
    assert slices[0] == chosen(NAMES[::-1], 0) != slices[1]


def test_every_pattern_of_a_long_case_matches_a_test():
    files = (ROOT / "tests").rglob("test_*.py")
    names = {f"{path.name}::{name}" for path in files for name in re.findall(r"^def (test\w+)", path.read_text(), re.M)}
    named = [pattern for pattern in LONG_S if pattern.startswith("test_")]
    assert [pattern for pattern in named if not any(re.search(pattern, name) for name in names)] == []


@pytest.mark.ci
def test_workers_agree_on_the_slice_and_the_run_says_how_to_repeat_it(tmp_path):
    (tmp_path / "test_toy.py").write_text(TOY)
    plugins = ["-pxdist.plugin", "-pstrict_run", "-pslow_slice"]
    command = [sys.executable, "-m", "pytest", *plugins, "-n2", "-v", "-m", "slow", "--slice", "abc"]
    environment = {"PYTHONPATH": str(ROOT / "tests"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": str(tmp_path)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "make test-slice SLICE=abc" in done.stdout, done.stdout + done.stderr
    names = [f"test_toy.py::test_slow[{number}]" for number in range(1000)]
    assert set(re.findall(r"PASSED (\S+)", done.stdout)) == chosen(names, "abc")
    late = subprocess.run(
        [*command, "--slice-seconds=0"], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert f"{len(chosen(names, 'abc'))} skipped" in late.stdout
