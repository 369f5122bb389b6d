"""What sweeps and tunings give to sbatch. Slurm's commands are stand-ins, whose jobs never begin."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from commands import ROOT, Python, command, module
from extras import needs

from harness.commands.slurm import calls, states
from harness.commands.slurm.submitting import QueueFull

pytestmark = [needs("submitit"), pytest.mark.linux("the stand-ins for Slurm")]

SWEEP = ["-m", "problem=least_squares", "problem.samples=256", "algorithm=all_reduce", "tracking=files"]
SWEEP += ["hydra/launcher=submitit_slurm", "hydra.sweep.dir=sweep"]
# It accepts arrays of two jobs, and as many jobs as the file `room` says.
SBATCH = r"""
last=$(sed -n 's/^#SBATCH --array=0-\([0-9]*\).*/\1/p' "$1")
room=$(($(cat room) - ${last:-0} - 1))
[ "${last:-0}" -lt 2 ] || { echo "sbatch: error: Invalid job array specification" >&2; exit 1; }
[ $room -ge 0 ] || { echo "sbatch: error: QOSMaxSubmitJobPerUserLimit" >&2; exit 1; }
echo $room > room
id=$(($(ls accepted | wc -l) + 1))
{ cat "$1"; echo; env; } > accepted/$id
printf '%s|PENDING|None\n' $id ${id}_0 ${id}_1 >> queue
echo "Submitted batch job $id"
"""


@pytest.fixture(autouse=True)
def slurm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    Path("bin").mkdir()
    Path("accepted").mkdir()
    Path("room").write_text("100")
    for name, script in {"sbatch": SBATCH, "squeue": "cat queue", "sacct": "", "scancel": "", "srun": ""}.items():
        Path("bin", name).write_text(f"#!/bin/sh\n{script}\n")
        Path("bin", name).chmod(0o755)


def submit_sweep(*arguments: str) -> list[str]:
    """Leave a sweep once it waits, and return the script of each array together with the variables of sbatch."""
    with Python([ROOT / "run.py", *arguments]) as submitter:
        assert any("you may log out" in line for line in submitter.stdout), submitter.stderr.read()
        submitter.send_signal(signal.SIGTERM)
        submitter.communicate()
    return [file.read_text() for file in sorted(Path("accepted").iterdir())]


@pytest.mark.slow
def test_jobs_of_a_sweep_in_an_interactive_job_ask_only_for_what_they_need(monkeypatch: pytest.MonkeyPatch) -> None:
    kept = {"SLURM_CONF": "site.conf", "SLURM_CLUSTERS": "gpu", "SBATCH_ACCOUNT": "lab"}
    of_job = {"SLURM_JOB_ID": "7", "SLURM_PROCID": "0", "SLURM_MEM_PER_NODE": "8", "SRUN_CPUS_PER_TASK": "1"}
    for name, value in (kept | of_job).items():
        monkeypatch.setenv(name, value)
    launcher = ["hydra.launcher.nodes=2", "hydra.launcher.gpus_per_node=8"]
    real, simulated, baseline = submit_sweep(*SWEEP, "hardware=torchrun,sim_ethernet", *launcher)
    assert "--gpus-per-node=8" in real and "--gpus" not in simulated and "--gpus-per-node=1" in baseline
    for script in (real, simulated, baseline):
        assert "#SBATCH --requeue" in script
        assert {name for name in kept | of_job if f"\n{name}=" in script} == kept.keys()


def test_a_full_queue_takes_a_part_of_a_sweep_and_the_printed_command_adds_the_rest() -> None:
    Path("room").write_text("3")
    done = command(*SWEEP, "hardware=sim_ethernet", "seed=0,1,2,3,4")
    assert done.returncode == 1 and "2 jobs were not submitted" in done.stderr and "-m resume=sweep" in done.stderr
    assert "3 queued, 2 not submitted" in module("harness.commands.show", "sweep").stdout
    assert "3 still on Slurm, 2 not submitted" in module("harness.commands.dashboard", "sweep").stdout
    assert "2 of its jobs, which Slurm has not accepted" in module("harness.commands.compare", "sweep").stdout
    Path("room").write_text("2")
    submit_sweep("-m", "resume=sweep")
    assert "0 of 5 jobs finished, 5 queued\n" in module("harness.commands.show", "sweep").stdout
    next(Path("sweep").glob("1-*")).rename("sweep/best")
    assert "not submitted" not in module("harness.commands.show", "sweep").stdout


@pytest.mark.parametrize("way", ["flag", "variable"])
def test_a_cluster_that_squeue_would_not_ask_is_refused(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if way == "variable":
        monkeypatch.setenv("SBATCH_CLUSTERS", "gpu")
    flags = ["+hydra.launcher.additional_parameters.clusters=gpu"] if way == "flag" else []
    done = command(*SWEEP, "hardware=sim_ethernet", *flags)
    assert done.returncode == 1 and "export SLURM_CLUSTERS=gpu" in done.stderr
    assert ("SBATCH_CLUSTERS" in done.stderr) == (way == "variable") != ("hydra.launcher" in done.stderr)
    assert not [*Path("accepted").iterdir()]


@pytest.mark.slow
def test_array_parallelism_holds_for_all_arrays_and_equal_requests_share_one() -> None:
    launcher = ["hydra.launcher.array_parallelism=1", "+hydra.launcher.additional_parameters.requeue=false"]
    first, second = submit_sweep(*SWEEP, "hardware=cpu,sim_ethernet,sim_cpu,sim_numa2", "baseline=none", *launcher)
    assert "--dependency" not in first and "--dependency=afterany:1\n" in second
    assert "--no-requeue" in first and "--requeue" not in first


@pytest.mark.slow
def test_a_resume_submits_to_the_cluster_that_has_the_other_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("room").write_text("1")
    Path("bin/squeue").write_text('#!/bin/sh\n[ "$SLURM_CLUSTERS" != gpu ] || cat queue\n')
    monkeypatch.setenv("SLURM_CLUSTERS", "gpu")
    assert "1 job was not submitted" in command(*SWEEP, "hardware=sim_ethernet", "seed=0,1").stderr
    monkeypatch.delenv("SLURM_CLUSTERS")
    Path("room").write_text("9")
    _, second = submit_sweep("-m", "resume=sweep")
    assert "\nSLURM_CLUSTERS=gpu\n" in second and "--array" not in second


@pytest.mark.slow
def test_a_site_that_demands_a_gpu_gets_one_with_the_variable_in_the_error(monkeypatch: pytest.MonkeyPatch) -> None:
    demand = '[ -z "$SBATCH_GRES" ] && grep -q -e --gres=gpu:1 "$1" || { echo QOSMinGRES >&2; exit 1; }'
    Path("bin/sbatch").write_text(f"#!/bin/sh\n{demand}\n{SBATCH}")
    monkeypatch.setenv("SBATCH_GRES", "gpu:8")
    assert "TWINCLOCK_KEEP_GPUS=1" in command(*SWEEP, "hardware=sim_ethernet").stderr
    monkeypatch.setenv("TWINCLOCK_KEEP_GPUS", "1")
    (script,) = submit_sweep("-m", "resume=sweep")
    assert "export SBATCH_GRES=gpu:8" in script


def test_calls_that_do_not_fit_into_the_queue_follow_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    def submit_two(_: object, tasks: list) -> Iterator[SimpleNamespace]:
        for task in tasks[:2]:
            yield SimpleNamespace(job_id="7", result=task.args[0]())
        if len(tasks) > 2:
            raise QueueFull("full")

    monkeypatch.setattr(calls, "submit", submit_two)
    monkeypatch.setattr(calls, "_read_result", lambda job, _: job.result)
    monkeypatch.setattr(states, "ask_states", lambda *_: {"7": states.JobState(False, "COMPLETED")})
    assert [*calls.call_in_jobs({}, [letter.upper for letter in "abcde"])] == [*enumerate("ABCDE")]
