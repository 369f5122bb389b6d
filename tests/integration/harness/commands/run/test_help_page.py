"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import subprocess
import sys

import pytest
from commands import ROOT, command


def test_a_misspelt_option_is_refused_with_the_list_of_options():
    outcome = command("hardware=cpus", "--help")
    assert outcome.returncode == 1 and not outcome.stdout
    assert "hardware=cpus" in outcome.stderr and "numa2" in outcome.stderr


@pytest.mark.parametrize("words", [[], ["algorithm=ddp", "hardware=cpu", "problem=cnn"]], ids=["first", "options"])
def test_help_imports_nothing_heavy(words):
    code = f"import sys, runpy; sys.argv = {['run.py', *words, '--help']}\n"
    code += "try: runpy.run_path('run.py', run_name='__main__')\nfinally:"
    heavy = {"torch", "numpy", "hydra_plugins"}
    checked = subprocess.run(
        [sys.executable, "-c", f"{code} assert not {heavy} & {{*sys.modules}}"], cwd=ROOT, capture_output=True
    )
    assert checked.returncode == 0, checked.stderr
