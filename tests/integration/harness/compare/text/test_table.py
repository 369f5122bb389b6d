"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import subprocess
import sys

from commands import ROOT


def test_the_command_imports_nothing_heavy():
    heavy = {"torch", "scipy", "plotly", "wandb", "hydra"}
    loaded = "import sys, harness.commands.compare; print(*{name.partition('.')[0] for name in sys.modules})"
    found = subprocess.run([sys.executable, "-c", loaded], capture_output=True, text=True, check=True, cwd=ROOT)
    assert not heavy & set(found.stdout.split())
