"""Differently nested batches, a `collate_fn` that needs two samples, and compiled models train as in a plain loop."""

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import habits
import pytest
import torch
from habits import HABITS, SAMPLES, Habit
from own_losses import problem_of
from own_models import GLOBAL_BATCH, assert_equal, by_twinclock, checked, executed
from torch import nn

from algorithms.parts.optimizers.patterns import USUAL_ADAMW_NAMES
from harness.errors import Unfit, UserError
from harness.problems.batch import packed
from harness.problems.old_ways import OldWays
from harness.problems.single_samples import count_least_samples
from harness.problems.users.custom.rows import nest_rows
from harness.runner.checks import continues_stored_work
from harness.runner.program.making import make_program
from harness.state.compiled import compile_parts_, has_wrappers, is_compiled, remove_wrappers_

CPU = torch.device("cpu")
MICRO_BATCHES = "algorithm=ddp algorithm.accumulate=2"
PIPELINE = "algorithm=pipeline algorithm.micro_batches=2"
MUON = "algorithm=ddp", "algorithm/optimizer=muon"


def check_training(habit: Habit, settings: str) -> None:
    problem = habit.make_problem()
    model = executed(problem, *settings.split(), replicas=1 if "pipeline" in settings else 2)[1][0]
    assert_equal(model.state_dict(), habit.train_plainly().state_dict())
    with torch.compiler.set_stance("force_eager"):
        (whole,) = habit.load(SAMPLES)
        assert problem.evaluate(model)["train/loss"] == pytest.approx(habit.compute_loss(model, whole).item())


@pytest.mark.parametrize("name", ["lists", "optional key", "order of keys", "refuses one"])
def test_micro_batches_train_as_a_plain_loop(name: str) -> None:
    check_training(HABITS[name], MICRO_BATCHES)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("none", MICRO_BATCHES),
        ("lists of mostly one length", MICRO_BATCHES),
        ("joined, of mostly one length", "algorithm=ddp"),
        ("lists of mostly one item", MICRO_BATCHES),
        ("joined, of mostly one item", "algorithm=ddp"),
        ("numbers in targets", "algorithm=fsdp"),
        ("list of labels", MICRO_BATCHES),
        ("stream of lists", "algorithm=fsdp"),
        ("refuses one", PIPELINE),
        *[
            (name, f"{MICRO_BATCHES} hardware=cpu loader.num_workers=1")
            for name in ("lists", "optional key", "partners")
        ],
    ],
)
def test_other_runs_train_as_a_plain_loop(name: str, settings: str) -> None:
    check_training(HABITS[name], settings)


def test_a_mean_over_the_samples_of_ragged_batches_is_not_counted() -> None:
    model = habits.layers()
    model.register_forward_pre_hook(lambda module, inputs: torch.stack([bag.mean(0) for bag in inputs[0]]))
    problem = problem_of(model, habits.bags(), nn.CrossEntropyLoss(), collate_fn="habits.list_inputs")
    assert problem.loss_terms.terms and not problem.loss_terms.counted


def test_a_mean_over_listed_sounds_of_one_channel_is_not_counted() -> None:
    model = habits.layers()
    model.register_forward_pre_hook(lambda module, inputs: torch.cat([sound.mean(1) for sound in inputs[0]]))
    sounds = [(vectors[None], labels) for vectors, labels in habits.bags()]
    assert not problem_of(model, sounds, nn.CrossEntropyLoss(), collate_fn="habits.list_inputs").loss_terms.counted


def test_the_labels_of_a_few_joined_samples_are_counted() -> None:
    few = habits.truncated_bags()[:30]
    assert problem_of(habits.layers(), few, nn.CrossEntropyLoss(), collate_fn="habits.concatenate").loss_terms.counted


def test_a_rare_nesting_is_counted_although_rules_count_the_usual_one(monkeypatch: pytest.MonkeyPatch) -> None:
    habit = HABITS["optional key"]
    problem = habit.make_problem()
    samples = [(vectors, labels.masked_fill(labels == 0, -100)) for vectors, labels in habits.bags()]
    monkeypatch.setattr(habits, "bags", lambda: samples)
    monkeypatch.setattr(habits, "pad", lambda batch, pad=habits.pad: move_mask(pad(batch)))
    monkeypatch.setattr(type(problem), "samples_to_inspect", lambda self: torch.arange(GLOBAL_BATCH))
    assert problem.loss_terms.counted and problem.loss_terms.has_rules
    assert_equal(by_twinclock(problem, *MICRO_BATCHES.split()), habit.train_plainly().state_dict())


def move_mask(batch: dict[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    """Give a batch a mask only if it has padding, and not if it only has ignored labels."""
    mask = batch["x"].any(2)
    return ({} if mask.all() else {"mask": mask}) | {"x": batch["x"], "labels": batch["labels"]}


def test_a_process_takes_the_usual_order_of_keys_from_the_first_one() -> None:
    first = HABITS["order of keys"].make_problem()
    rows = first.gather(torch.arange(2))
    other = first.without_data()
    other._batches().dataset.reverse()
    other._batches().dataset[0] = dict(reversed(first._batches().dataset[0].items()))
    assert nest_rows(other, rows)[1].keys() == {"left", "right"}
    assert nest_rows(other, rows)[1]["left"] is rows[0]


def test_a_batch_with_its_own_nesting_is_not_sent_as_plain_tensors() -> None:
    problem = HABITS["order of keys"].make_problem()
    with pytest.raises(Unfit, match="same parts"):
        problem.layout(torch.arange(2))
    with pytest.raises(Unfit, match="differ in their keys"):
        packed(problem.gather(torch.tensor([2, 3])))


def test_tensors_for_each_sample_are_no_labels() -> None:
    assert HABITS["lists"].make_problem().labels is None


def test_evaluation_passes_a_collate_fn_no_single_sample() -> None:
    problem = replace(HABITS["refuses one"].make_problem(), minibatch_size=SAMPLES - 1)
    assert problem.evaluate(problem.build_model(CPU, 0))["train/loss"] > 0


@pytest.mark.parametrize(
    ("collate_fn", "least"), [("torch.utils.data.default_collate", 1), ("habits.pick_partners", 2)]
)
def test_a_last_batch_of_one_is_skipped_only_if_it_cannot_be_made(
    collate_fn: str, least: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("harness.problems.single_samples._SPARE_LINES", 1000)
    problem = problem_of(habits.layers(), habits.points(GLOBAL_BATCH + 2), nn.CrossEntropyLoss(), collate_fn=collate_fn)
    setup, _ = checked(problem, "algorithm=all_reduce")
    assert count_least_samples(make_program(setup).problem) == least
    trained = by_twinclock(problem, "algorithm=all_reduce")
    without_last = by_twinclock(problem, "algorithm=all_reduce", "budget.steps=1")
    assert torch.equal(trained["0.weight"], without_last["0.weight"]) == (least > 1)
    if least > 1:
        with pytest.raises(UserError, match="batch_size must be at least 2, as the model, loss or collate_fn"):
            checked(problem, "algorithm=all_reduce", "algorithm.batch_size=1")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("compiled", "algorithm=ddp"),
        ("compiled", PIPELINE),
        ("compiled block", "algorithm=fsdp algorithm.checkpointing=true"),
    ],
)
def test_real_workers_run_the_compiled_graphs(
    name: str, settings: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = tmp_path / "calls"
    monkeypatch.setenv(habits.CALLS, str(calls))
    check_training(HABITS[name], f"{settings} hardware=cpu")
    assert len(set(calls.read_text().split())) == 2


@pytest.mark.slow
def test_a_copy_of_a_shared_model_stays_compiled() -> None:
    shared = torch.compile(habits.compiled_blocks(), backend="eager")
    problem = problem_of(shared.double(), habits.points(), nn.CrossEntropyLoss())
    assert problem.traits.shapes.keys() == {f"{path}.{key}" for path in ("0.0", "0.2", 1) for key in ("weight", "bias")}
    model = problem.build_model(CPU, 0)
    assert type(model) is nn.Sequential and is_compiled(model) and is_compiled(model[0])
    inputs = habits.draw(0, 3, habits.WIDTH)
    assert_equal(model(inputs), shared(inputs))


@pytest.mark.slow
def test_a_module_takes_over_the_hooks_of_its_wrapper() -> None:
    wrapper = habits.compiled_layers().double()
    wrapper.register_forward_hook(lambda module, inputs, outputs: 2 * outputs)
    inputs = habits.draw(0, 3, habits.WIDTH)
    with torch.compiler.set_stance("force_eager"):  # torch would reuse a graph, although hooks have been added
        expected = wrapper(inputs)
    assert_equal(remove_wrappers_(wrapper)(inputs), expected)
    assert_equal(wrapper(inputs), expected)


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["4.weight", "_orig_mod.4.weight"])
def test_patterns_select_the_same_parameters_of_a_compiled_model(pattern: str) -> None:
    def train(model: str, name: str) -> dict[str, Any]:
        return by_twinclock(Habit(model, "points").make_problem(), *MUON, f"algorithm.optimizer.adamw_names=[{name}]")

    assert_equal(train("compiled_layers", pattern), train("layers", "4.weight"))


@pytest.mark.parametrize("setting", ["adamw_names=[4.weight,head.weight]", "groups=[{names:head.weight,lr_scale:2}]"])
def test_a_pattern_that_matches_nothing_is_refused_unless_the_run_has_begun(
    setting: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    problem = Habit("layers", "points").make_problem()
    with pytest.raises(UserError, match=r"names has 'head\.weight', which matches no parameter.*0\.weight"):
        checked(problem, *MUON, f"algorithm.optimizer.{setting}")
    monkeypatch.setattr("harness.runner.checks.continues_stored_work", lambda setup, since: True)
    assert "matches no parameter" in str(checked(problem, *MUON, f"algorithm.optimizer.{setting}")[1])


@pytest.mark.parametrize(("release", "is_older"), [(None, True), ("0.23.0", True), ("0.24.0", False)])
def test_a_sweep_from_before_a_check_goes_on(release: str | None, is_older: bool, tmp_path: Path) -> None:
    (tmp_path / "sweep.json").write_text(json.dumps({"format": 2, "arguments": [], "release": release}))
    invocation = SimpleNamespace(sibling=None, has_directory=False, sweep=SimpleNamespace(directory=tmp_path))
    assert continues_stored_work(SimpleNamespace(invocation=invocation), since=(0, 24)) == is_older


def test_default_patterns_and_those_of_frozen_parameters_need_not_select_anything() -> None:
    model = habits.layers()
    model[0].requires_grad_(False)
    problem = problem_of(model, habits.points(), nn.CrossEntropyLoss())
    assert checked(problem, *MUON)[0].algorithm.optimizer.adamw_names == list(USUAL_ADAMW_NAMES)
    checked(problem, *MUON, f"algorithm.optimizer.adamw_names=[{','.join(USUAL_ADAMW_NAMES)},0.weight]")


@pytest.mark.slow
def test_a_run_that_has_kept_the_wrappers_goes_on_with_their_names() -> None:
    problem = HABITS["compiled"].make_problem()
    assert "0.weight" in problem.traits.shapes
    resumed = problem._copy_with_old_ways(OldWays(keeps_wrappers=True))
    assert "_orig_mod.0.weight" in resumed.traits.shapes and has_wrappers(resumed.build_model(CPU, 0))


@pytest.mark.slow
def test_a_module_that_must_not_be_compiled_stays_out_of_the_graphs() -> None:
    graphs = []
    layers = nn.Sequential(nn.Linear(2, 2), torch.compiler.disable(nn.Sigmoid()))
    model = torch.compile(layers, backend=lambda graph, examples: graphs.append(graph.code) or graph)
    remove_wrappers_(model)(torch.ones(2, 2))
    assert not any("sigmoid" in code for code in graphs)


@pytest.mark.slow
def test_more_parts_are_compiled_than_torch_keeps_graphs_for_one_function() -> None:
    layers = nn.Sequential(*[nn.Linear(width, width + 1) for width in range(2, 12)])
    graphs = []
    compiled = torch.compile(layers, backend=lambda graph, examples: graphs.append(graph) or graph, fullgraph=True)
    parts = [nn.Sequential(layer) for layer in layers]
    compile_parts_(parts, remove_wrappers_(compiled))
    with torch.no_grad():
        nn.Sequential(*parts)(torch.ones(2, 2))
    assert len(graphs) == len(parts)


def test_the_warm_up_of_single_samples_needs_no_memory_for_two() -> None:
    sizes = []
    model = habits.layers()
    model.register_forward_pre_hook(lambda module, inputs: sizes.append(len(inputs[0])))
    problem = problem_of(model, habits.points(), nn.CrossEntropyLoss(), collate_fn="torch.utils.data.default_collate")
    program = make_program(checked(problem, "algorithm=all_reduce", "algorithm.batch_size=1")[0])
    program.touch(CPU)
    assert sizes[-1] == 1
