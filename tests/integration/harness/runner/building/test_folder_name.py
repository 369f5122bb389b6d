"""A folder that is named by a setting has the value that its run used."""

import pytest
from commands import command

from harness.records.record import Record

RUN = ["problem=digits_mlp", "algorithm=all_reduce", "hardware=sim_ethernet", "hardware/compute=fixed", "baseline=none"]
RUN += ["hardware.num_workers=2", "budget.steps=1", "budget.observations=1", "tracking=files"]
RATE = "lr${algorithm.learning_rate}"


def read_rates(folder):
    runs = [each.parent for each in folder.glob("*/manifest.json")]
    return {run.name: Record(run).manifest()["config"]["algorithm"]["learning_rate"] for run in runs}


def test_the_folder_of_a_run_has_the_rate_that_has_given_way(tmp_path):
    done = command(*RUN, "algorithm/optimizer=adam", f"runs_dir={tmp_path}", f"hydra.run.dir={tmp_path}/out/{RATE}")
    assert done.returncode == 0, done.stderr
    assert read_rates(tmp_path / "out") == {"lr0.004": 0.004}


def test_the_folders_of_jobs_have_their_rates(tmp_path):
    places = f"runs_dir={tmp_path}", f"hydra.sweep.dir={tmp_path}/out", f"hydra.sweep.subdir={RATE}"
    done = command("-m", *RUN, "algorithm/optimizer=sgd,adam", "hydra.sweeper.n_jobs=1", *places)
    assert done.returncode == 0, done.stderr
    assert read_rates(tmp_path / "out") == {"lr0.15": 0.15, "lr0.004": 0.004}


@pytest.mark.slow
def test_a_sweep_that_is_named_by_a_default_that_gives_way_is_refused(tmp_path):
    places = f"runs_dir={tmp_path}", f"hydra.sweep.dir={tmp_path}/{RATE}"
    done = command("-m", *RUN, "algorithm/optimizer=adam", "seed=0,1", *places)
    assert done.returncode == 1 and "hydra.sweep.dir" in done.stderr
    assert "give algorithm.learning_rate a value" in done.stderr
