"""A job that is added to a stored sweep takes what its finished siblings had, whichever defaults have changed since."""

import json
from pathlib import Path

import pytest
from commands import command

from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.records.record import Record

QUICK = ["hardware/compute=fixed", "budget.steps=2", "budget.observations=1", "baseline=none", "tracking=files"]
QUICK += ["hydra.sweeper.n_jobs=1"]
DIGITS = ["problem=digits_mlp", "hardware=sim_ethernet", *QUICK]
TABLE = ["problem=table", "problem.path=trees.csv", "problem.label=kind", "hardware=sim_netns4", *QUICK]
RUN = ["algorithm=all_reduce", "hardware.num_workers=2"]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = "".join(f"{row},{row % 7}.5,{'ab'[row // 20]}\n" for row in range(40))
    (tmp_path / "trees.csv").write_text(f"Id,height,kind\n{rows}")


def sweep(*arguments):
    done = command("-m", *arguments, cwd=Path.cwd(), as_typed=True)
    assert done.returncode == 0, done.stdout + done.stderr


def store_sweep(*arguments, defaults=(), suited=None):
    """Store a sweep in `old` as if some overrides had been its release's defaults, of which it has adapted `suited`."""
    sweep(*arguments, *defaults, "hydra.sweep.dir=old")
    content = json.loads(Path("old/sweep.json").read_text())
    for words in (content["arguments"], *(job["overrides"] for job in content["jobs"])):
        words[:] = [word for word in words if word not in defaults]
    Path("old/sweep.json").write_text(json.dumps(content))
    for folder in Path("old").glob("[0-9]-*") if suited is not None else ():
        Record(folder).amend({"suited": suited})


def read_config(number):
    (folder,) = Path("old").glob(f"{number}-*")
    return Record(folder).manifest()["config"]


def count_runs_of_rows():
    runs, skipped = read_runs(["old"])
    assert not skipped
    return [[len(line.cell.runs) for line in table.lines] for table in tables(runs)]


@pytest.mark.slow(except_for=["problem", "adapted"])
@pytest.mark.parametrize(
    ("typed", "defaults", "suited"),
    [
        pytest.param(
            ["hardware=sim_ethernet", "problem.hidden_sizes=[4]", *QUICK], ["problem=digits_mlp"], None, id="problem"
        ),
        pytest.param(
            DIGITS,
            ["algorithm/optimizer=momentum", "algorithm.learning_rate=0.07"],
            ["algorithm.optimizer", "algorithm.learning_rate"],
            id="adapted",
        ),
        pytest.param(
            [*DIGITS, "algorithm/optimizer=adamw"], ["algorithm.learning_rate=0.15"], [], id="before the rules"
        ),
        pytest.param(
            DIGITS, ["problem.minibatch_size=24", "hardware.network.latency_s=0.5"], None, id="values in conf"
        ),
        pytest.param(
            TABLE, ["~problem.keep_row_numbers", "~hardware.protocol.envelope_bytes"], None, id="new settings"
        ),
    ],
)
def test_an_added_seed_joins_its_row(typed, defaults, suited):
    store_sweep(*RUN, *typed, defaults=defaults, suited=suited)
    sweep(*RUN, *typed, "seed=0,1", "resume=old")
    assert count_runs_of_rows() == [[2]]


@pytest.mark.slow
def test_another_algorithm_takes_the_problem_but_has_its_own_adapted_defaults():
    typed = ["hardware.num_workers=2", *DIGITS]
    defaults = ["problem.minibatch_size=24", "algorithm.learning_rate=0.07"]
    store_sweep("algorithm=all_reduce", *typed, defaults=defaults, suited=["algorithm.learning_rate"])
    sweep("algorithm=all_reduce,local_sgd", *typed, "resume=old")
    sweep("algorithm=local_sgd", *typed, "problem.minibatch_size=24", "hydra.sweep.dir=new")
    (fresh,) = Path("new").glob("0-*")
    assert count_runs_of_rows() == [[1, 1]]
    assert read_config(1)["algorithm"] == Record(fresh).manifest()["config"]["algorithm"]


@pytest.mark.slow
def test_adapted_defaults_are_taken_only_where_the_added_value_does_not_change_them():
    typed = ["algorithm=all_reduce", "problem=mnist1d", "problem.samples=512", "hardware=sim_ethernet", *QUICK]
    first = ["hardware.num_workers=2", "hardware.network.latency_s=0.001"]
    store_sweep(*typed, *first, defaults=["algorithm.learning_rate=0.07"])
    sweep(*typed, "hardware.num_workers=2,8", "hardware.network.latency_s=0.001,0.1", "resume=old")
    rates = [read_config(number)["algorithm"]["learning_rate"] for number in range(4)]
    assert rates[0] == rates[1] == 0.07 != rates[2] == rates[3]


@pytest.mark.slow
def test_rows_that_have_taken_a_default_have_the_label_of_their_sibling():
    typed = ["algorithm=local_sgd", *DIGITS]
    store_sweep(*typed, "hardware.num_workers=2", defaults=["algorithm.period=3"])
    (first,) = Path("old").glob("0-*")
    Record(first).amend({"name": Record(first).manifest()["name"].replace("(period=3)", "")})
    sweep(*typed, "hardware.num_workers=2,4", "resume=old")
    assert read_config(1)["algorithm"]["period"] == 3
    assert {run.algorithm for run in read_runs(["old"])[0]} == {"local_sgd"}


@pytest.mark.slow
def test_an_interrupted_job_with_a_checkpoint_is_a_sibling_too():
    typed = [*RUN, *DIGITS, "checkpoint.every_epochs=0.01", "checkpoint.keep=2"]
    store_sweep(*typed, defaults=["hardware.network.latency_s=0.5"])
    (first,) = Path("old").glob("0-*")
    Record(first).finish({}, "interrupted")
    Record(first).amend(
        {"arguments": [word for word in Record(first).manifest()["arguments"] if "latency" not in word]}
    )
    Path("old/jobs.jsonl").unlink()
    sweep(*typed, "seed=0,1", "resume=old")
    assert count_runs_of_rows() == [[2]]


@pytest.mark.slow
def test_an_edit_of_a_users_file_takes_effect():
    file = Path("study/problem/mine.yaml")
    file.parent.mkdir(parents=True)
    file.write_text("defaults: [digits_mlp, _self_]\nminibatch_learning_rate: 0.5\n")
    typed = ["--config-dir=study", *RUN, "problem=mine", "hardware=sim_ethernet", *QUICK]
    store_sweep(*typed)
    file.write_text("defaults: [digits_mlp, _self_]\nminibatch_learning_rate: 0.01\n")
    sweep(*typed, "seed=0,1", "resume=old")
    assert [read_config(number)["algorithm"]["learning_rate"] for number in range(2)] == [0.5, 0.01]


@pytest.mark.slow
def test_a_job_that_was_made_longer_by_itself_is_no_sibling():
    typed = [*RUN, *DIGITS, "checkpoint.every_epochs=1", "checkpoint.keep=1"]
    store_sweep(*typed)
    (job,) = Path("old").glob("0-*")
    assert command(f"resume={job}", "budget.steps=4", "budget.patience=9", cwd=Path.cwd()).returncode == 0
    sweep(*typed, "seed=0,1", "resume=old")
    assert read_config(1)["budget"]["patience"] is None


@pytest.mark.slow
def test_weights_that_were_trained_on_row_numbers_are_refused_with_the_setting_that_loads_them(tmp_path):
    run = [*RUN, *TABLE[:-1]]
    assert command(*run, "~problem.keep_row_numbers", "hydra.run.dir=old", cwd=tmp_path).returncode == 0
    refused = command(*run, "weights.load=old", cwd=tmp_path)
    assert refused.returncode == 1 and "problem.keep_row_numbers=true" in refused.stderr
    assert command(*run, "weights.load=old", "problem.keep_row_numbers=true", cwd=tmp_path).returncode == 0


@pytest.mark.slow
def test_jobs_that_join_a_sweep_on_the_regression_take_it_unless_they_need_layers():
    typed = ["hardware=sim_ethernet", "hardware.num_workers=2", *(word for word in QUICK if "compute" not in word)]
    store_sweep("algorithm=all_reduce", *typed, defaults=["problem=logistic_regression"])
    sweep("algorithm=all_reduce,gossip,pipeline", *typed, "resume=old")
    problems = [Record(folder).manifest()["tags"][2] for folder in sorted(Path("old").glob("[0-9]-*"))]
    assert problems == ["logistic_regression", "logistic_regression", "digits_mlp"]
