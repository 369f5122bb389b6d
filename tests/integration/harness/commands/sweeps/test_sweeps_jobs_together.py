"""What the jobs of a sweep print together, and that none of them changes another's results."""

import json

import pytest
from commands import command
from composed import setup, unchecked

from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.lines import list_notes, print_job
from harness.compare.reading.run import ComparedRun
from harness.runner.program.making import make_program

SPARSE = ["problem.synthetic_samples=200", "problem.synthetic_features=50", "problem.synthetic_nonzeros_per_sample=5"]
SHORT = ["hardware=sim_ethernet", "budget.steps=2", "budget.observations=2", "baseline=none", "tracking=files"]


@pytest.mark.slow(except_for=["sgd"])
@pytest.mark.parametrize("algorithm", ["sgd", "sgld", "coordinate_descent", "dual_coordinate_descent"])
def test_a_run_takes_the_same_virtual_time_after_a_baseline_has_used_its_data(algorithm):
    case = setup(f"algorithm={algorithm}", *SPARSE, "problem.l2=0.01", "hardware=sim_numa2", "budget.epochs=0.5")
    first, second = (case.machine.execute(make_program(case), lambda samples: None).run_s for _ in range(2))
    assert first == second > 0


def test_an_error_is_printed_for_the_first_job_that_has_it(tmp_path, capsys):
    endings = [("refused", "too few"), ("finished", "fast"), ("failed", "too few"), ("finished", "fast")]
    for number, (status, result) in enumerate([*endings, ("failed", "too many")]):
        print_job(tmp_path, EndedJob(number, f"seed={number}", "", status, 0.0, result), width=6)
    results = [line.rpartition(" s  ")[2] for line in capsys.readouterr().out.splitlines()]
    assert results == ["too few", "fast", "see job 0", "fast", "too many"]


def test_notes_that_differ_only_in_numbers_are_one_line_that_names_their_jobs(tmp_path):
    further = [[], ["the rate of 22.5 is high"], ["the rate of 1e+08 is high"], ["odd"]]
    labels = ["rate=1 seed=0", "rate=9 seed=0", "rate=9 seed=1", "rate=5 seed=0"]
    replaced = [*filter(None, unchecked("algorithm=fedbuff", "algorithm/compression=top_k").suited.values())]
    assert replaced
    notices = ["the data are sorted", "resuming from epoch 2, checkpoint 1", *replaced]
    jobs = [EndedJob(number, label, str(number), "finished", 0.0, "") for number, label in enumerate(labels)]
    runs = [ComparedRun(tmp_path / str(number), {"notices": notices + more}, {}) for number, more in enumerate(further)]
    assert [*list_notes(tmp_path, jobs, runs)] == [
        "note for all finished jobs: the data are sorted",
        "note for jobs 1, 2 (rate=9), quoted from job 1: the rate of 22.5 is high",
        "note for job 3 (rate=5 seed=0): odd",
    ]


def test_a_sweep_prints_each_warning_and_each_error_once(tmp_path):
    swept = ["algorithm=all_reduce", "algorithm.learning_rate=-1,1e3", "seed=0,1", "hardware.num_workers=2"]
    done = command("-m", *swept, "problem=digits_mlp", *SHORT, runs_dir=tmp_path)
    assert done.returncode == 1 and done.stdout.count("algorithm.learning_rate must") == 1
    (warning,) = [line for line in done.stdout.splitlines() if "train/loss rose" in line]
    assert warning.startswith("doubt       In the row of all_reduce"), done.stdout
    assert done.stdout.count("blew up, to train/loss") == 2


@pytest.mark.slow
def test_jobs_keep_their_default_problems_and_the_sweep_says_how_to_compare_them(tmp_path):
    machine = ["hardware=sim_numa2", "hardware.num_workers=2", "budget.steps=2", "baseline=none", "tracking=files"]
    done = command("-m", "algorithm=all_reduce,svrg", *machine, runs_dir=tmp_path, as_typed=True)
    manifests = [json.loads(path.read_text()) for path in sorted(tmp_path.glob("sweeps/*/*/manifest.json"))]
    assert [each["tags"][2] for each in manifests] == ["mnist1d", "logistic_regression"]
    assert done.stdout.count("add problem=logistic_regression") == 1
