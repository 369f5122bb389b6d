"""Workers with shards of unequal sizes minimise the pooled loss, or the user has to choose equal weights."""

from collections import OrderedDict

import numpy as np
import pytest
import torch
from composed import checked, setup
from lasting import outcome_of
from run_models import average_snapshots
from torch import nn

from harness.errors import UserError
from harness.runner.advice.remedies import suggest_remedy
from harness.runner.advice.summary import warn_about_efficiency
from harness.runner.baselines.setups import make_sequential
from harness.runner.evaluation.missed_target import Advice, revise_target_advice
from harness.runner.identity import identify_problem
from harness.runner.program.making import make_program

SIZES = [24, 8, 4, 4]
VALUES = [0.0, 1.0, 2.0, 3.0]  # all samples of a user have this target, so that gradients have no noise
POOLED = np.average(VALUES, weights=SIZES)
BY_SIZE = "data.weights=size"
SPARSE = ["problem=logistic_regression", "problem.synthetic_samples=300", "problem.synthetic_features=40"]
SPARSE += ["problem.synthetic_nonzeros_per_sample=9"]


def build_dataset():
    samples = []
    for user, size in enumerate(SIZES):
        samples += [(torch.ones(1), torch.tensor([VALUES[user]]), user)] * size
    return samples


def build_model():
    return nn.Linear(1, 1, bias=False)


def build_chain():
    return nn.Sequential(OrderedDict(up=nn.Linear(1, 2), down=nn.Linear(2, 1)))


def command(*overrides):
    problem = ["problem=custom", f"problem.model={__name__}.build_model", f"problem.dataset={__name__}.build_dataset"]
    problem += ["problem.loss=torch.nn.MSELoss", "problem.user=2", "problem.dtype=float64", "data=by_user"]
    steps = ["algorithm.batch_size=2", "algorithm.learning_rate=0.02", "budget.observations=2", "tracking=none"]
    return [*problem, "hardware=sim_ethernet", "hardware.num_workers=4", *steps, *overrides]


def train(*overrides):
    return execute(setup(*command(*overrides)))


def execute(run):
    """Return the initial and the final weights of a run."""
    execution = run.machine.execute(make_program(run), lambda samples: None)
    assert execution.failure is None
    seen, _ = average_snapshots(execution.observations, run.num_workers)
    initial = run.problem.build_model(torch.device("cpu"), run.settings.seed)
    return nn.utils.parameters_to_vector(initial.parameters()).detach(), seen[-1].parameters


@pytest.mark.slow(except_for=["algorithm=all_reduce"], all_cases=True)
@pytest.mark.parametrize(
    "overrides",
    [
        "algorithm=all_reduce",
        "algorithm=all_reduce algorithm.accumulate=2",
        "algorithm=all_reduce hardware=cpu hardware.num_workers=2",
        "algorithm=ddp",
        "algorithm=fsdp",
        "algorithm=zero1",
        "algorithm=local_sgd algorithm.period=1",
        "algorithm=parameter_server algorithm.consistency=synchronous",
    ],
)
def test_synchronous_steps_follow_the_gradient_of_the_pooled_loss(overrides):
    if "hardware=cpu" in overrides:  # the second worker has three users, and takes all their samples in each batch
        overrides += " algorithm.batch_size=16"
    first, last = train(*overrides.split(), "budget.steps=3")
    expected = first
    for _ in range(3):
        expected = expected - 0.02 * 2 * (expected - POOLED)
    torch.testing.assert_close(last, expected, rtol=1e-12, atol=0)  # float64, with sums in another order


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(
    "overrides",
    [
        "algorithm=parameter_server algorithm.consistency=asynchronous",
        "algorithm=parameter_server algorithm.consistency=asynchronous +hardware.stragglers.0=3",
        "algorithm=gossip",
        "algorithm=ad_psgd",
        "algorithm=elastic_averaging algorithm.period=1",
        "algorithm=stochastic_gradient_push",
        "algorithm=hogwild hardware=sim_cpu",
        "algorithm=svrg hardware=sim_cpu",
    ],
)
def test_other_algorithms_end_near_the_pooled_optimum(overrides):
    _, last = train(*overrides.split(), "budget.epochs=40", "hardware/compute=fixed")
    # Equal weights end 0.8 away. A constant rate and stale or local steps leave a part of that.
    assert float(last) == pytest.approx(POOLED, abs=0.15)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("mesh", ["pipeline", "tensor"])
def test_workers_that_split_a_model_share_a_weight(mesh):
    chain = [f"problem.model={__name__}.build_chain", BY_SIZE, "budget.steps=3"]
    chain += ["+problem.tensor_plan.up=column", "+problem.tensor_plan.down=row"]
    layout = [f"algorithm.mesh.{axis}={2 if axis == mesh else 1}" for axis in ("pipeline", "tensor")]
    _, split = train("algorithm=parallel_3d", *chain, *layout, "hardware.num_workers=8", "algorithm.micro_batches=2")
    torch.testing.assert_close(split, train("algorithm=all_reduce", *chain)[1], rtol=1e-12, atol=1e-15)


@pytest.mark.slow
def test_a_native_pass_has_the_weight_that_autograd_has():
    problem = [
        *SPARSE,
        "problem.dtype=float64",
        "data=dirichlet",
    ]
    steps = ["algorithm.batch_size=8", "algorithm.learning_rate=0.5", "budget.steps=3", "budget.observations=2"]
    machine = ["hardware=sim_ethernet", "hardware.num_workers=2", "tracking=none"]
    weights = []
    for overrides in (["algorithm=all_reduce"], ["algorithm=ddp"], ["algorithm=all_reduce", "data.weights=equal"]):
        weights.append(execute(setup(*problem, *steps, *machine, *overrides))[1])
    torch.testing.assert_close(weights[0], weights[1], rtol=1e-12, atol=1e-15)
    assert not torch.allclose(weights[0], weights[2])


@pytest.mark.slow
def test_a_resumed_run_keeps_its_weights(tmp_path):
    saving = command("algorithm=all_reduce", BY_SIZE, "checkpoint.keep=1", "tracking=files")
    for steps in (2, 4):
        resumed = outcome_of(setup(*saving, f"budget.steps={steps}"), tmp_path / "resumed")
    whole = outcome_of(setup(*saving, "budget.steps=4"), tmp_path / "whole")
    assert resumed.summary["train/loss"] == whole.summary["train/loss"]


@pytest.mark.parametrize(
    "chosen", ["algorithm=diloco", "algorithm=gossip algorithm/optimizer=adam", "algorithm/combining=median"]
)
def test_unequal_shards_that_weights_cannot_correct_need_a_setting(chosen):
    overrides = command("algorithm=all_reduce", *chosen.split())
    with pytest.raises(UserError, match=r"4 to 24 samples.*or set data\.weights=equal"):
        setup(*overrides)
    assert not setup(*overrides, "data.weights=equal").data.weighs_by_size


def test_equal_weights_of_unequal_shards_are_blamed_instead_of_the_rate():
    run = setup(*command("algorithm=gossip", "data.weights=equal"))
    summary = {"stat/efficiency_ratio": 0.25}
    assert BY_SIZE in warn_about_efficiency(run, summary).text
    advice = revise_target_advice(Advice("try a larger algorithm.learning_rate"), run)
    assert BY_SIZE in advice and "learning_rate" not in advice
    assert suggest_remedy("epochs", run, reached=False, is_faster_alone=True) == [BY_SIZE]


@pytest.mark.parametrize("override", ["algorithm=all_reduce", "data=sharded", "hardware.num_workers=1"])
def test_nothing_is_noted_where_sizes_do_not_matter(override):
    notes = checked(*command("algorithm=gossip", "algorithm/optimizer=adam", override))[1]
    assert not [note for note in notes if "shard" in note]


@pytest.mark.parametrize("algorithm", ["algorithm=all_reduce", "algorithm=gossip"])
def test_default_weights_give_way_and_leave_the_problem_and_the_baseline_as_they_are(algorithm):
    weighted = setup(*command(algorithm))
    equal = setup(*command(algorithm, "data.weights=equal"))
    assert weighted.data.weighs_by_size and not equal.data.weighs_by_size
    assert identify_problem(weighted) == identify_problem(equal)
    assert make_sequential(weighted).data == make_sequential(equal).data


@pytest.mark.parametrize(
    ("override", "fix"),
    [("algorithm/optimizer=adam", "algorithm/optimizer=sgd"), ("algorithm.max_grad_norm=1", "max_grad_norm=null")],
)
def test_weights_are_refused_where_a_workers_own_step_would_undo_them(override, fix):
    with pytest.raises(UserError, match=f"{BY_SIZE} cannot work.*{fix}"):
        setup(*command("algorithm=local_sgd", BY_SIZE, override))
    setup(*command("algorithm=all_reduce", BY_SIZE, override))


@pytest.mark.parametrize(
    ("chosen", "fix"),
    [
        ("algorithm=all_reduce algorithm/combining=median", "algorithm/combining=mean"),
        ("algorithm=parameter_server algorithm.consistency=backup_workers", "consistency=synchronous"),
        ("algorithm=parameter_server faults/availability=periodic", "leave out the absences"),
    ],
)
def test_weights_are_refused_where_updates_are_dropped_or_long_overdue(chosen, fix):
    with pytest.raises(UserError, match=f"{BY_SIZE} cannot work.*{fix}"):
        setup(*command(*chosen.split(), BY_SIZE))


@pytest.mark.slow
def test_weights_are_refused_for_a_native_kernel():
    with pytest.raises(UserError, match=f"{BY_SIZE} cannot work.*native kernel"):
        setup("algorithm=hogwild", *SPARSE, "hardware=sim_cpu", "data=dirichlet", BY_SIZE)
