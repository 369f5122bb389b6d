"""Which cases the marker `slow` leaves to `make test-slow` and `make test-all`."""

import re
import subprocess
import sys

import pytest
from commands import ROOT

TOY = """import pytest
def test_quick(): pass
@pytest.mark.slow(except_for=["1"])
@pytest.mark.parametrize("number", [0, 1, 2])
def test_product(number): pass
@pytest.mark.parametrize("number", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_listed(number): pass
@pytest.mark.slow
@pytest.mark.parametrize("number", [0, 1])
def test_long(number): pass
@pytest.mark.slow(except_for=["b"], all_cases=True)
@pytest.mark.parametrize("name", "abc")
def test_page(name): pass
"""


def collect(folder, text, *options):
    (folder / "test_toy.py").write_text(text)
    command = [sys.executable, "-m", "pytest", "-pslow_marker", "--collect-only", "-q", *options]
    environment = {"PYTHONPATH": str(ROOT / "tests/support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("options", "cases"),
    [
        (["-m", "not slow"], "quick product[1] listed[0] page[b]"),
        (["-m", "slow", "--first-cases"], "long[0] page[a] page[c]"),
        (["-m", "slow"], "product[0] product[2] listed[1] long[0] long[1] page[a] page[c]"),
    ],
)
def test_ci_and_the_first_slow_cases_together_run_every_function(options, cases, tmp_path):
    assert re.findall(r"^test_toy.py::test_(\S+)$", collect(tmp_path, TOY, *options).stdout, re.M) == cases.split()


def test_an_exception_that_names_no_case_is_an_error(tmp_path):
    done = collect(tmp_path, TOY.replace('["1"]', '["3"]'))
    assert done.returncode != 0 and "test_product[3], which is not a case" in done.stdout
