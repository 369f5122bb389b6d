"""A sweep into a file prints its folder, one announcement and the progress of its jobs before they end."""

import pytest
from commands import command

STUDY = '''
import time

from algorithms.all_reduce import AllReduce
from harness.commands.sweeps import job_progress
from harness.runner import run

job_progress.LINE_S = 0.5  # the sweep's own process imports this module too
job_progress.POST_S = 0.1
add_own_steps = run.add_own_steps


def add_steps_slowly(setup, progress):
    progress.announce("the price")
    with progress.phase("trials", 20, rate="") as update:
        for done in range(20):
            update(done)
            time.sleep(0.1)
    return add_own_steps(setup, progress)


run.add_own_steps = add_steps_slowly


class Slow(AllReduce):
    """Makes every job import this module."""
'''


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(("hardware", "n_jobs"), [("cpu", 1), ("sim_ethernet", 2)], ids=["in_turn", "in_pool"])
def test_a_sweep_into_a_file_says_what_it_does_before_a_job_ends(tmp_path, hardware, n_jobs):
    (tmp_path / "slowed.py").write_text(STUDY)
    settings = ["problem=digits_mlp", "algorithm=all_reduce", "algorithm._target_=slowed.Slow", "seed=0,1"]
    settings += [f"hardware={hardware}", "hardware.num_workers=1", "budget.steps=2", "baseline=none", "tracking=files"]
    sweep = [f"hydra.sweeper.n_jobs={n_jobs}", "hydra.sweep.dir=sweep"]
    done = command("-m", *settings, *sweep, runs_dir=tmp_path, cwd=tmp_path, PYTHONPATH=str(tmp_path))
    assert done.returncode == 0, done.stdout + done.stderr
    lines = done.stdout.partition(" finished  ")[0].splitlines()
    assert lines[:2] == ["2 jobs in sweep", "the price"] and done.stdout.count("the price") == 1
    assert any(line.startswith("job 0 (seed=0): trials: ") for line in lines), done.stdout
    assert not list((tmp_path / "sweep").glob(".progress*"))
