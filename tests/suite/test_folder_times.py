"""The table of seconds that follows a run of the tests."""

import re
import subprocess
import sys
from pathlib import Path

from commands import ROOT

TOY = """import time
import pytest
@pytest.fixture
def prepared(): time.sleep(0.1)
@pytest.mark.parametrize("number", [0, 1])
def test_toy(prepared, number): pass
"""


def test_each_folder_has_its_cases_and_the_seconds_of_their_fixtures(tmp_path: Path) -> None:
    for name in ("unit/harness/records/test_a.py", "unit/harness/test_b.py", "launcher/gpus/test_c.py"):
        file = tmp_path / "tests" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(TOY)
    environment = {"PYTHONPATH": str(ROOT / "tests/support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-pfolder_times"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True)
    rows = re.findall(r"([\d.]+) s +(\d+) cases +(\S+)", done.stdout)
    assert {folder: cases for _, cases, folder in rows} == {"tests/unit/harness": "4", "tests/launcher": "2"}
    for seconds, cases, _ in rows:
        assert float(seconds) >= int(cases) / 10  # a sleep is never shorter than it was asked to be
