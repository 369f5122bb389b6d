"""What a resumed run may change: its workers, its length and its learning rate."""

import json
import shutil
from types import SimpleNamespace

import pytest
import torch
from commands import ROOT, command
from composed import unchecked
from own_models import assert_equal
from safetensors.torch import load_file
from worlds import by_hand, free_port, together

import twinclock
from harness.commands.weights import written
from harness.core.checkpoints.folder import Checkpoint, CheckpointFolder
from harness.core.checkpoints.rates import rates_in, rescale_
from harness.core.checkpoints.spent import Spent
from harness.errors import UserError
from harness.records.index import RunIndex
from harness.records.record import Record
from harness.runner.resume.rules import explain_rollback

RUN = ["algorithm=all_reduce", "algorithm/optimizer=adam", "algorithm.learning_rate=0.01", "algorithm.batch_size=6"]
RUN += ["problem=least_squares", "problem.samples=100", "problem.features=3", "problem.dtype=float64"]
RUN += ["hardware=sim_ethernet", "hardware.num_workers=2", "budget.observations=4", "tracking=files", "baseline=none"]
FINE_TUNING = """
import torch


def model(frozen=False):
    return torch.nn.Sequential(torch.nn.Linear(3, 3).requires_grad_(not frozen), torch.nn.Linear(3, 1))


def dataset():
    return torch.utils.data.TensorDataset(torch.randn(100, 3), torch.randn(100, 1))
"""


@pytest.fixture
def typed(tmp_path):
    """A function that runs a command in the test's folder, and returns all that it has printed."""

    def run(*arguments, status=0):
        done = command(*arguments, cwd=tmp_path)
        assert done.returncode == status, done.stderr
        return " ".join((done.stdout + done.stderr).split())

    return run


def started(typed, name, *more, status=0):
    return typed(*RUN, f"hydra.run.dir={name}", *more, status=status)


def weights(run):
    return load_file(run / "model.safetensors")


@pytest.mark.slow
def test_a_finished_run_resumes_on_other_workers_like_a_run_that_was_longer_from_the_start(typed, tmp_path):
    """Its last batch had 4 of 12 samples, so that it goes on from the checkpoint before."""
    run, scaled = tmp_path / "run", "algorithm.linear_scaling=true"
    started(typed, "run", scaled, "budget.epochs=1", "checkpoint.keep=1")
    assert_equal(load_file(written(run / "checkpoints", tmp_path / "last")[1]), weights(run), atol=0)
    assert "raise its budget" in typed("resume=run", status=1)
    assert "leaves nothing to do" in typed("resume=run", "budget.steps=500", status=1)
    longer = "resume=run", "budget.epochs=2.4"
    assert "which 5 data parallel workers cannot divide" in typed(*longer, "hardware.num_workers=5", status=1)
    said = typed(*longer, "hardware.num_workers=3")
    assert "algorithm.batch_size is 4" in said and "the rate stays 0.02" in said and "epoch 0.96" in said
    typed("resume=run", "budget.epochs=3.6", "algorithm=fsdp_plain")
    started(typed, "long", scaled, "budget.epochs=3.6")
    assert_equal(weights(run), weights(tmp_path / "long"))
    manifest, summary = Record(run).manifest(), Record(run).summary()
    assert manifest["num_workers"] == 3 and manifest["tags"][::3] == ["fsdp_plain", "changed"]
    assert summary["run/name"].endswith("-changed") and "num_workers from 2 to 3" in summary["run/changes"]
    samples = [row["progress/sample"] for row in Record(run).rows()]
    assert samples == sorted({*samples}) and samples[-1] == 360
    index = RunIndex(tmp_path / "runs")
    assert index.find(index.entries()[0].key) is None


@pytest.mark.slow
def test_a_torchrun_run_resumes_on_another_number_of_ranks(typed, tmp_path):
    run, own = tmp_path / "run", [each for each in RUN if not each.startswith("hardware")]
    first = *own, "hardware=torchrun", "budget.steps=3", "checkpoint.keep=1", f"hydra.run.dir={run}"
    for size, arguments in ((2, (*first, f"runs_dir={tmp_path}")), (3, (f"resume={run}", "budget.steps=6"))):
        port = free_port()
        ranks = together([by_hand(size, port, rank) for rank in range(size)], *arguments)
        assert [each.returncode for each in ranks] == [0] * size, ranks[0].stderr
    typed("resume=run", "budget.steps=8", "hardware=sim_ethernet", "hardware.num_workers=4")
    started(typed, "long", "budget.steps=8")
    assert_equal(weights(run), weights(tmp_path / "long"))
    assert "time/run_s" not in Record(run).summary()
    assert "changed" in str(twinclock.compare(run, tmp_path / "long"))


@pytest.mark.slow
def test_a_longer_run_says_what_happens_to_its_schedule(typed, tmp_path):
    started(typed, "run", "algorithm/schedule=cosine", "budget.steps=4", "checkpoint.keep=1")
    assert "algorithm/schedule follows the budget" in typed("resume=run", "budget.steps=8")
    assert Record(tmp_path / "run").summary()["progress/update"] == 8


@pytest.mark.slow
def test_a_run_that_ended_at_its_time_budget_resumes_with_more_seconds(typed, tmp_path):
    started(typed, "run", "budget.seconds=0.002", "checkpoint.keep=1")
    before = Record(tmp_path / "run").summary()["progress/update"]
    typed("resume=run", "budget.seconds=0.005")
    steps = Record(tmp_path / "run").summary()["progress/update"]
    started(typed, "long", f"budget.steps={steps}")
    assert steps > before and weights(tmp_path / "run").keys() == weights(tmp_path / "long").keys()
    assert_equal(weights(tmp_path / "run"), weights(tmp_path / "long"), atol=0)


HERE = ["--config-dir", str(ROOT / "tests/integration/harness/runner/resume/study")]


def test_the_advice_after_divergence_names_a_checkpoint_from_before_it(tmp_path):
    setup, kept = unchecked(*RUN), [Checkpoint(number, 100 * number, number, Spent()) for number in (1, 2, 3)]
    folder = SimpleNamespace(run=tmp_path, kept=lambda: kept)
    assert "epoch 3," in explain_rollback(setup, folder)
    assert explain_rollback(setup, folder, 150).endswith("algorithm.learning_rate=0.0025 checkpoint.resume_from=1")
    assert "checkpoints are later" in explain_rollback(setup, folder, 100)


@pytest.mark.slow
def test_a_diverged_run_goes_back_to_a_finite_checkpoint(typed, tmp_path):
    run, steep = tmp_path / "run", [*HERE, "problem._target_=going_on.Steep", "algorithm.learning_rate=0.2"]
    saving = "budget.steps=16", "checkpoint.every_epochs=0.12", "checkpoint.keep=3"
    said = started(typed, "run", *steep, *saving, status=1)
    assert "run with resume=run algorithm.learning_rate=0.05 (checkpoint.resume_from=" in said
    first, _, last = CheckpointFolder(run).kept()
    assert last.is_finite and all(each.isfinite().all() for each in load_file(written(run, tmp_path)[1]).values())
    assert "has diverged: add algorithm.learning_rate=0.05" in typed("resume=run", status=1)
    assert f"run: {first.number} (epoch" in typed("resume=run", "checkpoint.resume_from=99", status=1)
    before = load_file(written(CheckpointFolder(run).of(first.number), tmp_path / "first")[1])
    latest = load_file(written(CheckpointFolder(run).of(last.number), tmp_path / "last")[1])
    said = typed("resume=run", "algorithm.learning_rate=1e-6", f"checkpoint.resume_from={first.number}")
    aside = run / "checkpoints-aside-1"
    assert aside.name in said and len([*aside.iterdir()]) == 2
    assert_equal(load_file(written(aside / str(last.number), tmp_path / "aside")[1]), latest, atol=0)
    assert_equal(weights(run), before, atol=16 * 2e-6)  # a step of Adam is about as long as its rate
    assert f"checkpoint {CheckpointFolder(run).latest().number}" in typed("resume=run", "budget.steps=17")


@pytest.mark.slow
def test_a_users_optimizer_and_scheduler_take_the_new_learning_rate_on_resume(typed, tmp_path):
    own = [each for each in RUN if not each.startswith("algorithm")] + ["hardware.num_workers=1", "algorithm=own"]
    typed(*HERE, *own, "hydra.run.dir=run", "budget.steps=4", "checkpoint.keep=1")
    typed("resume=run", "budget.steps=7", "algorithm.learning_rate=0.004")
    assert Record(tmp_path / "run").summary()["train/rate"] == pytest.approx(0.004 * 0.5**3)


def test_a_resume_changes_only_learning_rates_derived_from_the_changed_setting():
    def made(rate):
        inner, outer = (torch.optim.Rprop([torch.zeros(1, requires_grad=True)], each) for each in (rate, 0.7))
        warm_up = torch.optim.lr_scheduler.LambdaLR(inner, lambda step: step / 10)
        return inner, outer, warm_up

    def state(objects):
        return [each.state_dict() for each in objects]

    then = rates_in(state(old := made(0.1)))
    old[0].param_groups[0]["params"][0].grad = torch.ones(1)
    for _ in range(2):
        old[0].step()
        old[2].step()
    old[0].state_dict()["state"][0]["step_size"].fill_(1.0)
    rescale_(saved := state(old), then, rates_in(state(made(0.05))))
    assert [each["param_groups"][0]["lr"] for each in saved[:2]] == pytest.approx([0.01, 0.7])
    assert saved[2]["base_lrs"] == [0.05] and saved[0]["state"][0]["step_size"] == 0.5


def test_new_settings_and_other_defaults_never_block_a_resume(typed, tmp_path):
    """A manifest without some settings, and with other values of some that nobody typed, stands for an old version."""
    saving, run = ("budget.steps=3", "checkpoint.keep=1"), tmp_path / "run"
    started(typed, "run", "algorithm.optimizer.beta2=0.9", *saving)
    manifest = Record(run).manifest()
    manifest["arguments"].remove("algorithm.optimizer.beta2=0.9")
    config = manifest["config"]
    del config["algorithm"]["accumulate"], config["algorithm"]["optimizer"]["epsilon"], config["budget"]["tokens"]
    config["algorithm"]["withdrawn"] = 1
    (run / "manifest.json").write_text(json.dumps(manifest))
    assert "algorithm.optimizer.beta2 stays 0.9" in typed("resume=run", "budget.steps=6")
    started(typed, "long", "algorithm.optimizer.beta2=0.9", "budget.steps=6")
    assert_equal(weights(run), weights(tmp_path / "long"), atol=0)
    assert "run/changes" not in Record(run).summary()


@pytest.mark.slow
def test_weights_can_be_read_from_an_unfinished_run(typed, tmp_path):
    run = tmp_path / "run"
    started(typed, "run", "budget.steps=3", "checkpoint.keep=1")
    final = weights(run)
    (run / "model.safetensors").unlink()
    Record(run).finish({}, "interrupted")
    assert_equal(twinclock.load(run).model.state_dict(), final, atol=0)
    for number, source in enumerate(("run", "run/checkpoints/1")):
        started(typed, f"next{number}", "budget.steps=1", f"weights.load={source}", "seed=1")
        assert Record(tmp_path / f"next{number}").rows()[0]["train/loss"] == Record(run).rows()[-1]["train/loss"]
    with pytest.raises(UserError, match=r"no checkpoint.*final weights"):
        written(tmp_path / "next0", tmp_path)


@pytest.mark.slow
def test_frozen_parameters_stay_the_same_while_their_source_run_trains_on(typed, tmp_path):
    (tmp_path / "tuned.py").write_text(FINE_TUNING)
    own = ["--config-dir=.", "problem=custom", "+problem.model._target_=tuned.model", "checkpoint.keep=1"]
    own += ["+problem.dataset._target_=tuned.dataset", "+problem.loss._target_=torch.nn.MSELoss"]
    own += [each for each in RUN if not each.startswith("problem")]
    typed(*own, "hydra.run.dir=base", "budget.steps=2")
    frozen, tuning = weights(tmp_path / "base")["0.weight"], (*own, "hydra.run.dir=run", "budget.steps=2")
    typed(*tuning, "+problem.model.frozen=true", "weights.load=base/checkpoints")
    typed("resume=base", "budget.steps=4")
    assert "were changed" not in typed("resume=run", "budget.steps=4")
    assert torch.equal(weights(tmp_path / "run")["0.weight"], frozen)
    assert "loader.seed_by was" in typed("resume=run", "budget.steps=6", "loader.seed_by=rank", status=1)
    again = *own, "hydra.run.dir=base", "budget.steps=4"
    assert "has finished already" in typed(*again)
    assert "must not hold another run" in typed(*again, "+problem.model.frozen=true", status=1)


@pytest.mark.slow
def test_a_sweep_skips_a_diverged_job_that_a_resume_has_finished(typed, tmp_path):
    sweep = (
        "-m",
        *RUN,
        "budget.epochs=1",
        "checkpoint.every_epochs=0.5",
        "algorithm/optimizer=sgd",
        "hydra.sweep.dir=all",
    )
    typed(*sweep, "algorithm.learning_rate=1e300", status=1)
    (job,) = (each.parent for each in tmp_path.glob("all/*/manifest.json"))
    typed(f"resume={job}", "algorithm.learning_rate=0.01")
    final = weights(job)
    typed("-m", "resume=all")
    assert Record(job).summary()["run/status"] == "finished"
    assert_equal(weights(job), final, atol=0)


def test_weights_can_be_read_from_a_checkpoint_of_format_1(tmp_path):
    run = shutil.copytree(ROOT / "tests/compatibility/old_versions/interrupted_run", tmp_path / "run")
    saved = torch.load(run / "checkpoints/1/rank0.pt")["tracked"]["weights"]
    assert torch.equal(torch.nn.utils.parameters_to_vector(twinclock.load(run).model.parameters()), saved)
    assert_equal(load_file(written(run, tmp_path)[1]), twinclock.load(run).model.state_dict(), atol=0)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("hardware", ["sim_numa2", "cpu"])
def test_a_finished_asynchronous_run_goes_on_with_its_period_of_checkpoints(typed, tmp_path, hardware):
    settings = ["algorithm=hogwild", f"hardware={hardware}", "hardware.num_workers=2", "problem=least_squares"]
    settings += ["problem.samples=1000", "problem.features=3", "tracking=files", "baseline=none"]
    typed(*settings, "hydra.run.dir=run", "budget.epochs=3", "checkpoint.keep=1", "checkpoint.every_epochs=2")
    typed("resume=run", "budget.epochs=9")
    assert CheckpointFolder(tmp_path / "run").latest().number == 6  # after 2, 3, 4, 6, 8 and 9 epochs


def test_a_resume_takes_values_that_the_first_command_had_overridden(typed, tmp_path):
    started(typed, "run", "budget.epochs=2", "budget.epochs=1", "algorithm.learning_rate=0.02", "checkpoint.keep=1")
    assert "was 0.02, and is 0.01" in typed("resume=run", "budget.epochs=2", "algorithm.learning_rate=0.01")
    assert Record(tmp_path / "run").summary()["progress/epoch"] == pytest.approx(2, abs=0.12)  # within one batch
