"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import subprocess
import sys

from commands import ROOT, command


def test_a_misspelt_option_is_refused_with_the_list_of_options():
    outcome = command("hardware=cpus", "--help")
    assert outcome.returncode == 1 and not outcome.stdout
    assert "hardware=cpus" in outcome.stderr and "numa2" in outcome.stderr


def test_help_imports_nothing_heavy():
    code = "import sys, runpy; sys.argv = ['run.py', '--help']\n"
    code += "try: runpy.run_path('run.py', run_name='__main__')\nfinally:"
    heavy = {"torch", "numpy", "hydra_plugins"}
    checked = subprocess.run(
        [sys.executable, "-c", f"{code} assert not {heavy} & {{*sys.modules}}"], cwd=ROOT, capture_output=True
    )
    assert checked.returncode == 0, checked.stderr
