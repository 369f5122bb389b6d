"""A metric has the direction that it states or that the user sets, whatever it is called."""

import json

import pytest
import torch
from composed import config, setup, summarize
from extras import needs
from omegaconf import OmegaConf
from torch.utils.data import TensorDataset

from algorithms.parts.optimizers.torch_schedulers import Scheduler
from harness.compare.reading.targets import _resolve_target
from harness.errors import UserError
from harness.problems.directions import find_mode
from harness.records.canonical import to_json
from harness.records.manifest import manifest
from harness.records.migrations.manifests import migrate_manifest_
from harness.runner.build import build_setup
from harness.runner.identity import describe_run
from harness.runner.stored_values import restore_values_
from harness.target import Target

RUN = ["problem=custom", f"problem.model={__name__}.build_model", "problem.loss=torch.nn.CrossEntropyLoss"]
RUN += [f"problem.dataset={__name__}.build_dataset", f"problem.test_dataset={__name__}.build_dataset"]
RUN += [f"+problem.metrics.dice={__name__}.score", f"+problem.metrics.f1={__name__}.score"]
RUN += [f"+problem.metrics.stated={__name__}.Stated", "algorithm=local_sgd", "algorithm.learning_rate=0.1"]
RUN += ["algorithm.batch_size=4", "hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=2"]
RUN += ["budget.epochs=1", "budget.observations=2"]
PLATEAU = ["algorithm/schedule=torch", "algorithm.schedule.name=torch.optim.lr_scheduler.ReduceLROnPlateau"]
PLATEAU += ["algorithm.schedule.interval=epoch"]
STATED = "algorithm.schedule.metric=eval/stated"


def build_model():
    return torch.nn.Linear(2, 2)


def build_dataset():
    inputs = torch.randn(32, 2, generator=torch.Generator().manual_seed(0))
    return TensorDataset(inputs, inputs.argmax(1))


def score(outputs, targets):
    return outputs.softmax(1).gather(1, targets[:, None]).mean()


class Stated:
    higher_is_better = True

    def __call__(self, outputs, targets):
        return score(outputs, targets)


def record(*overrides):
    """Return the manifest of a run, in plain types."""
    settings = config(*RUN, *overrides)
    run = build_setup(settings)
    return json.loads(to_json(manifest(describe_run(run, OmegaConf.to_container(settings, resolve=True), None), [])))


@pytest.mark.parametrize("name", ["dice", "f1"])
def test_a_users_function_needs_a_mode_whatever_its_name(name):
    with pytest.raises(UserError, match=rf"target.metric=eval/{name} .* target.mode=max"):
        setup(*RUN, f"target.metric=eval/{name}")
    assert setup(*RUN, f"target.metric=eval/{name}", "target.mode=max").settings.target.rises


def test_a_stated_direction_holds_for_the_target_the_patience_and_the_record():
    assert setup(*RUN, "target.metric=eval/stated", "budget.patience=2").settings.patience.rises
    assert record("target.metric=eval/stated")["config"]["target"]["mode"] == "max"
    assert not setup(*RUN, "target.metric=eval/stated", "target.mode=min").settings.target.rises


@needs("torchmetrics")
@pytest.mark.slow
def test_torchmetrics_states_the_direction_of_each_key():
    metrics = ["+problem.metrics.a={_target_: torchmetrics.F1Score, task: multiclass, num_classes: 2, average: none}"]
    metrics += ["+problem.metrics.b={_target_: torchmetrics.HammingDistance, task: binary}"]
    problem = setup(*RUN, *metrics).problem
    assert [find_mode(problem, f"eval/{name}") for name in ("a_1", "b", "dice")] == ["max", "min", None]


def test_a_scheduler_takes_a_stated_direction_or_asks_for_one():
    with pytest.raises(UserError, match=r"algorithm.schedule.metric=eval/f1 .*algorithm.schedule.options.mode=max"):
        setup(*RUN, *PLATEAU, "algorithm.schedule.metric=eval/f1")
    for words in (["algorithm.schedule.metric=eval/f1", "+algorithm.schedule.options.mode=max"], [STATED]):
        run = setup(*RUN, *PLATEAU, *words)
        scheduler = Scheduler(run.algorithm.schedule, run.algorithm, run.problem, 8, 32)
        assert scheduler._schedulers[0].mode == "max"


def test_only_a_metric_with_a_direction_has_a_worst_replica():
    summary = summarize(*RUN, "evaluate_replicas=true", "algorithm.period=100")
    assert summary["replicas/worst_eval_stated"] <= summary["replicas/mean_eval_stated"]
    assert "replicas/mean_eval_dice" in summary and "replicas/worst_eval_dice" not in summary


@pytest.mark.parametrize(("name", "mode"), [("dice", "min"), ("f1", "max")])
def test_a_stored_run_keeps_its_direction_but_not_for_another_metric(name, mode, tmp_path):
    stored = record(f"target.metric=eval/{name}")
    stored["versions"]["twinclock"] = "0.26.0"
    migrate_manifest_(stored, tmp_path)
    for metric, expected in ((f"eval/{name}", mode), ("eval/loss", "auto")):
        settings = config(*RUN, f"target.metric={metric}")
        restore_values_(settings, build_setup(settings), stored, lambda key: key == "target.metric")
        assert settings.target.mode == expected


def test_a_comparison_takes_the_runs_direction_or_asks_for_one():
    assert _resolve_target("eval/dice=0.9", Target(None, "eval/dice", mode="max"), "").rises
    with pytest.raises(UserError, match=r"--target eval/f1=0.9 .*'eval/f1>=0.9'"):
        _resolve_target("eval/f1=0.9", Target(0.5), "--target ")
