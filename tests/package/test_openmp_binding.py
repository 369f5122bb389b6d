"""OpenMP's variables for binding hide no cores from a run, or else its note on the cores names them."""

import os
import subprocess
import sys

import pytest
from commands import ROOT
from patience import PATIENCE_S

from hardware.real.cores.topology import read_topology

pytestmark = [pytest.mark.linux("pinning"), pytest.mark.skipif(read_topology().num_cores < 2, reason="needs 2 cores")]

BINDING = {"OMP_PROC_BIND": "spread", "OMP_PLACES": "threads"}
RUN = ("algorithm=all_reduce", "problem=least_squares", "budget.epochs=1", "baseline=none", "tracking=files")


def run_python(folder, *arguments, variables=BINDING):
    """Return the output of a new Python. A forked one would have imported torch without the variables."""
    environment = {**os.environ, **variables, "PYTHONPATH": str(ROOT), "COLUMNS": "400"}
    command = [sys.executable, *map(str, arguments)]
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    "first", ["twinclock", "twinclock_imports.own_process", "harness", "algorithms", "experiments"]
)
def test_every_way_in_drops_the_variables_before_it_imports_torch(tmp_path, first):
    variables = BINDING | {"GOMP_CPU_AFFINITY": "0", "KMP_AFFINITY": "compact"}
    script = f"import os, sys, {first}; print('torch' in sys.modules, os.environ.keys() & {set(variables)})"
    assert run_python(tmp_path, "-c", script, variables=variables) == "False set()\n"


def test_python_keeps_the_variables_for_programs_that_do_not_use_twinclock(tmp_path):
    script = "import os, twinclock_imports.shared_names; print(os.environ['OMP_PROC_BIND'])"
    assert run_python(tmp_path, "-c", script) == "spread\n"


@pytest.mark.slow
def test_the_ranks_of_a_real_launch_have_their_own_cores_and_no_binding(tmp_path):
    script = "import os, torch\nwith open('seen', 'a') as file:\n"
    script += "    print(os.sched_getaffinity(0), os.environ.get('OMP_PROC_BIND'), file=file)"
    (tmp_path / "script.py").write_text(script)
    hardware = ["--hardware", "cpu", "--num-workers", "2", "hardware.pinning=true"]
    run_python(tmp_path, "-m", "harness.commands.launch", *hardware, "tracking=none", "script.py")
    lines = set((tmp_path / "seen").read_text().splitlines())
    assert len(lines) == 2 and all(line.endswith(" None") for line in lines)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(("imports", "is_bound"), [("twinclock, torch", False), ("torch, twinclock", True)])
def test_the_note_names_the_variables_only_if_torch_was_imported_first(tmp_path, imports, is_bound):
    output = run_python(tmp_path, "-c", f"import {imports}; twinclock.run(*{RUN}, 'hardware=cpu')")
    assert ("-w1-" in output) == is_bound
    assert ("OMP_PROC_BIND=spread OMP_PLACES=threads" in output) == is_bound


@pytest.mark.slow
def test_the_note_names_the_variables_that_have_bound_torchrun_itself(tmp_path):
    torchrun = ["-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"]
    output = run_python(tmp_path, *torchrun, ROOT / "run.py", *RUN, "hardware=torchrun", f"runs_dir={tmp_path}")
    assert "2 ranks share 1 core" in output and "OMP_PROC_BIND=spread" in output
