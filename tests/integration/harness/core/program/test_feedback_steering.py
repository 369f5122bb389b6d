"""`ReduceLROnPlateau` and `budget.patience` give what a plain loop gives that evaluates at the same sample counts."""

import pytest
from commands import ROOT, command
from composed import checked
from overfitting import GLOBAL_BATCH, LEARNING_RATE, SAMPLES, train_plainly
from own_models import assert_equal
from safetensors.torch import load_file

from algorithms.parts.optimizers.torch_schedulers import settings_of
from harness.errors import UserError
from harness.records.record import Record
from harness.runner.baselines.setups import make_baseline
from harness.runner.program.making import make_program

EPOCHS = 30
PROBLEM = ["problem=custom", "problem.model=overfitting.model", "problem.dataset=overfitting.train_set"]
PROBLEM += ["problem.test_dataset=overfitting.held_out", "problem.loss=torch.nn.MSELoss", "problem.dtype=float64"]
RUN = [*PROBLEM, f"algorithm.learning_rate={LEARNING_RATE}", "data.order=storage", f"budget.epochs={EPOCHS}"]
RUN += ["algorithm=ddp", f"algorithm.batch_size={GLOBAL_BATCH // 2}", "hardware=sim_ethernet", "hardware.num_workers=2"]
RUN += ["tracking=files", "baseline=none"]
SCHEDULER = "torch.optim.lr_scheduler.ReduceLROnPlateau"
OPTIONS = {"factor": 0.5, "patience": 1, "cooldown": 1}
PLATEAU = ["algorithm/schedule=torch", f"algorithm.schedule.name={SCHEDULER}", "algorithm.schedule.metric=eval/loss"]
PLATEAU += ["algorithm.schedule.interval=epoch", *(f"+algorithm.schedule.options.{k}={v}" for k, v in OPTIONS.items())]
PATIENCE = ["budget.patience=6", "budget.min_delta=0.001", "target.metric=eval/loss"]
STOPPING = {"patience": 6, "min_delta": 0.001}
WHOLE = f"algorithm.batch_size={GLOBAL_BATCH}"


def run(folder, *arguments):
    """Run a command in a folder, and return what it has printed."""
    done = command(*arguments, cwd=folder, PYTHONPATH=str(ROOT / "tests/support"))
    assert done.returncode == 0, done.stderr
    return " ".join((done.stdout + done.stderr).split())


def start(folder, *settings):
    """Run with these settings, which replace those of `RUN` that have the same keys."""
    by_key = {each.partition("=")[0]: each for each in [*RUN, *settings]}
    run(folder, *by_key.values(), "hydra.run.dir=run")


def assert_plain(folder, weights, losses):
    assert_equal(load_file(folder / "run/model.safetensors"), weights)
    found = {row["progress/sample"]: row["eval/loss"] for row in Record(folder / "run").rows()[1:]}
    assert found == pytest.approx(losses, rel=1e-10)


@pytest.mark.slow(except_for=["algorithm=ddp"])
@pytest.mark.parametrize(
    "settings",
    [
        "algorithm=ddp",
        "hardware=cpu",
        "algorithm=fsdp",
        "algorithm=fsdp hardware=cpu",
        "algorithm=all_reduce",
        "algorithm=zero1",
        "algorithm=local_sgd algorithm.period=1",
        "algorithm=local_sgd algorithm.period=1 hardware=cpu",
        f"algorithm=pipeline {WHOLE}",
        f"algorithm=sgd {WHOLE}",
    ],
)
def test_the_rate_falls_and_the_run_stops_as_in_a_plain_loop_although_it_restarts(settings, tmp_path):
    weights, losses, rate = train_plainly(EPOCHS, plateau=OPTIONS, **STOPPING)
    assert rate <= LEARNING_RATE / 4 and 8 < len(losses) < EPOCHS
    shorter = [f"budget.epochs={len(losses) - 2.5}", "checkpoint.keep=1", "checkpoint.every_epochs=100"]
    start(tmp_path, *PLATEAU, *PATIENCE, *shorter, *settings.split())
    assert "run/stopped" not in Record(tmp_path / "run").summary()
    printed = run(tmp_path, "resume=run", f"budget.epochs={EPOCHS}")
    assert f"budget.patience=6 evaluations after it was {losses[max(losses) - 6 * SAMPLES]:.4g}" in printed
    assert_plain(tmp_path, weights, losses)


@pytest.mark.slow
def test_evaluations_between_epochs_steer_a_run_that_a_fault_restarts(tmp_path):
    weights, losses, rate = train_plainly(EPOCHS, every=20, plateau=OPTIONS)
    assert rate < LEARNING_RATE
    start(tmp_path, *PLATEAU, "algorithm.schedule.interval=20", "checkpoint.every_epochs=4", "faults.times_s=[0.01]")
    assert len(Record(tmp_path / "run").summary()["goodput/faults"]) == 1
    assert_plain(tmp_path, weights, losses)


@pytest.mark.slow(except_for=["algorithm=parameter_server algorithm.consistency=synchronous"])
@pytest.mark.parametrize(
    "settings",
    ["algorithm=parameter_server algorithm.consistency=synchronous", "algorithm=ddp", "hardware=cpu"],
)
def test_patience_counts_the_rows_of_the_history_and_outlasts_the_target(settings, tmp_path):
    weights, losses, _ = train_plainly(EPOCHS, every=2 * SAMPLES, patience=3)
    assert max(losses) < EPOCHS * SAMPLES
    counted = ["budget.patience=3", f"budget.observations={EPOCHS // 2}", "target.metric=eval/loss", "target.loss=0.6"]
    start(tmp_path, *counted, *settings.split())
    assert Record(tmp_path / "run").summary()["target/reached"]
    assert_plain(tmp_path, weights, losses)


def test_a_baseline_is_evaluated_at_the_same_points_whatever_its_budget():
    setup, _ = checked(*RUN, *PLATEAU, "budget.until_target=true", "target.loss=0.1", "budget.observations=1")
    program = make_program(make_baseline(setup))
    assert program.steering_metrics == ("eval/loss",)
    assert program.milestones == [SAMPLES * (epoch + 1) for epoch in range(EPOCHS)]


def test_a_file_that_names_a_scheduler_and_a_metric_evaluates_once_an_epoch():
    found = settings_of(SCHEDULER, {"metric": "eval/loss", "factor": 0.5})
    assert (found["metric"], found["interval"], found["options"]) == ("eval/loss", "epoch", {"factor": 0.5})


def test_real_workers_that_cannot_wait_for_evaluations_get_a_note():
    _, notes = checked(*RUN, *PATIENCE, "hardware=cpu", "algorithm=parameter_server")
    assert sum("budget.patience=6 may end the run about 2 s late" in note for note in notes) == 1


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ([*PLATEAU, "algorithm=parameter_server"], "metric=eval/loss needs all workers to wait.*algorithm=ddp"),
        ([*PLATEAU, "hardware=cpu", "evaluate_on=main"], "metric=eval/loss needs .*evaluate_on=auto"),
        ([*PLATEAU, "algorithm.schedule.metric=val_loss"], "schedule.metric must be a metric .*eval/loss.*val_loss"),
        ([*PLATEAU, "algorithm.schedule.metric=null"], "algorithm.schedule.metric=eval/loss"),
        (["algorithm/schedule=torch", "algorithm.schedule.metric=eval/loss"], "schedule.metric must be null"),
        ([*PATIENCE, "budget.epochs=null", "budget.seconds=1"], "budget.epochs must be a number.*budget.patience"),
        (["budget.min_delta=0.1"], "budget.min_delta must be 0 unless budget.patience"),
    ],
)
def test_what_cannot_be_steered_is_refused_before_the_run(settings, message):
    with pytest.raises(UserError, match=message):
        checked(*RUN, *settings)
