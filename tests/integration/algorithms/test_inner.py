"""Outer algorithms over replicas of several workers train as their published rules do on whole models."""

from dataclasses import dataclass, replace
from itertools import product

import plain_outer
import pytest
import torch
from own_models import GLOBAL_BATCH, LEARNING_RATE, OPTIMIZERS, assert_equal, by_pytorch, checked, executed, job
from run_models import average_snapshots
from split_models import PLAN, hard_chain, made, with_batch_norm, with_batch_norm_alone, with_dropout

from algorithms.local_sgd import LocalSGD
from algorithms.streaming_diloco import fragments_of
from harness.errors import UserError
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program

CLIP = 0.3
HARD_CHAIN = made(hard_chain, PLAN)  # the cases share it, so that its dry runs are made once


def mesh(data, tensor, stages, *more):
    shape = f"algorithm.inner.mesh={{data: {data}, tensor: {tensor}, pipeline: {stages}}}"
    chosen = "algorithm/inner=parallel_3d", "algorithm.inner.balance=layers", f"algorithm.inner.micro_batches={stages}"
    return (*chosen, shape, *(f"algorithm.inner.{each}" for each in more)), data * tensor * stages, data


INNER = {  # the settings, the workers of a replica, and the batches of its step
    "none": ((), 1, 1),
    "all_reduce": (("algorithm/inner=all_reduce",), 3, 3),
    "fsdp": (("algorithm/inner=fsdp",), 2, 2),
    "hsdp": (("algorithm/inner=fsdp", "algorithm.inner.shard_size=3"), 6, 6),
    "tensor": mesh(1, 2, 1),
    "pipeline": mesh(1, 1, 2),
    "3d": mesh(2, 2, 2),
    "3d_sharded": mesh(2, 2, 2, "shard_data=true"),
    "zero1": mesh(2, 2, 1, "distributed_optimizer=true"),
}


def run(function, problem, inner, *more, replicas=2, optimizer="groups"):
    settings, size, batches = INNER[inner]
    sized = [f"algorithm.inner.num_workers={size}"] if settings else []
    own = OPTIMIZERS[optimizer] or ["algorithm/optimizer=sgd"]
    chosen = *settings, *sized, *own, f"algorithm.max_grad_norm={CLIP}", *more
    return function(problem, *chosen, workers=replicas * size, replicas=replicas * batches)


def trained(*arguments, **options):
    """The execution, and the trainable weights of the model that is evaluated at its end."""
    execution, (model,) = run(executed, *arguments, **options)
    return execution, {name: each.detach() for name, each in model.named_parameters() if each.requires_grad}


def plain(problem, count=2, optimizer="groups"):
    model, batches = job(problem)
    return [plain_outer.PlainReplica(model, optimizer, LEARNING_RATE, CLIP) for _ in range(count)], batches


@pytest.mark.slow(except_for=["fsdp"])
@pytest.mark.parametrize("inner", INNER)
def test_diloco_evaluates_the_mean_of_its_replicas(inner):
    problem = HARD_CHAIN
    replicas, batches = plain(problem)
    plain_outer.streaming_diloco(replicas, batches, period=2, rate=0.7)
    execution, found = trained(problem, inner, "algorithm=diloco", "algorithm.period=2")
    assert_equal(found, mean := plain_outer.mean([each.weights for each in replicas]))
    distance = sum(float((each.weights[name] - mean[name]).square().sum()) for each in replicas for name in mean) / 2
    spread = average_snapshots(execution.observations, len(execution.workers))[1][-1]
    assert distance > 0
    assert spread["stat/consensus_distance"] == pytest.approx(distance, rel=1e-6)


@pytest.mark.slow(except_for=["none-sgd"])
@pytest.mark.parametrize(("inner", "optimizer"), [*product(["none", "fsdp"], ["sgd", "adafactor"])])
def test_diloco_can_evaluate_its_outer_weights(inner, optimizer):
    problem, chosen = HARD_CHAIN, ["algorithm=diloco", "algorithm.period=2", "algorithm.evaluate=outer"]
    expected = plain_outer.streaming_diloco(*plain(problem, optimizer=optimizer), period=2, rate=0.7)
    assert_equal(trained(problem, inner, *chosen, optimizer=optimizer)[1], expected)


@pytest.mark.slow(except_for=["none-sim_ethernet"])
@pytest.mark.parametrize(
    ("inner", "hardware"),
    [
        *product(INNER, ["sim_ethernet"]),
        ("fsdp", "sim_dgx"),
        ("3d", "sim_dgx"),
        ("fsdp", "cpu"),
        ("pipeline", "cpu"),
    ],
)
def test_streaming_diloco_equals_a_plain_loop_of_its_algorithm(inner, hardware):
    problem = HARD_CHAIN
    replicas, batches = plain(problem)
    fragments = fragments_of([*replicas[0].weights], 3, strided=True)
    expected = plain_outer.streaming_diloco(replicas, batches * 3, 7, 0.4, fragments, delay=1, alpha=0.5)
    chosen = "algorithm=streaming_diloco", "algorithm.period=7", "algorithm.fragments=3", "budget.epochs=3"
    assert_equal(trained(problem, inner, *chosen, f"hardware={hardware}")[1], expected)


@pytest.mark.slow
@pytest.mark.parametrize(("inner", "overlap"), [*product(["fsdp", "tensor", "pipeline"], [True, False])])
def test_gossip_mixes_each_shard_with_the_same_shard_of_neighbouring_replicas(inner, overlap):
    problem, star = HARD_CHAIN, [[1 / 3, 1 / 3, 1 / 3], [1 / 3, 2 / 3, 0], [1 / 3, 0, 2 / 3]]
    chosen = "algorithm=gossip", "algorithm/mixing=star", f"algorithm.overlap={overlap}"
    assert_equal(trained(problem, inner, *chosen, replicas=3)[1], plain_outer.gossip(*plain(problem, 3), star, overlap))


NEIGHBOURS = {  # on a star the weights of push-sum differ from 1; `half` rounds a shard as it does the whole model
    "push": "algorithm=stochastic_gradient_push",
    "overlapped_push": "algorithm=stochastic_gradient_push algorithm.overlap=true algorithm/compression=half",
    "choco": "algorithm=choco_sgd algorithm/compression=half",
}


@pytest.mark.slow(except_for=["push-pipeline"])
@pytest.mark.parametrize(
    ("name", "inner"),
    [*product(NEIGHBOURS, ["fsdp", "tensor"]), *product(["push"], ["pipeline", "3d", "3d_sharded", "zero1"])],
)
def test_replicas_push_and_compress_as_single_workers_with_their_whole_batches(name, inner):
    problem = HARD_CHAIN
    chosen = *NEIGHBOURS[name].split(), "algorithm/mixing=star"
    assert_equal(*(trained(problem, each, *chosen, replicas=3)[1] for each in (inner, "none")))


@pytest.mark.slow(except_for=["none-sim_ethernet"])
@pytest.mark.parametrize(
    ("inner", "hardware"),
    [*product(INNER, ["sim_ethernet"]), ("fsdp", "cpu")],
)
def test_replicas_average_in_pairs_as_a_plain_loop_does_in_the_same_order(inner, hardware):
    problem = HARD_CHAIN
    execution, found = trained(problem, inner, "algorithm=ad_psgd", "budget.epochs=2", f"hardware={hardware}")
    leaders = execution.interleavings[:: INNER[inner][1]]
    turns = leaders[0].turns
    assert {*turns} == {0, 1} or hardware == "cpu"
    assert_equal(found, plain_outer.ad_psgd(plain(problem)[0], list_claimed_batches(problem, leaders), turns))
    last = average_snapshots(execution.observations, len(execution.workers))[0][-1]
    assert (last.samples, last.updates) == (120, 20)


def list_claimed_batches(problem, leaders):
    rows = [[slice(start % 60, start % 60 + GLOBAL_BATCH // 2) for start in each.claims] for each in leaders]
    return [[[column[each] for column in problem.data] for each in own] for own in rows]


@pytest.mark.slow
def test_groups_of_replicas_average_as_groups_of_workers_do():
    problem = HARD_CHAIN
    chosen = "algorithm=local_sgd", "algorithm.period=1", "algorithm.group_size=2", "algorithm.group_rounds=3"
    assert_equal(*(trained(problem, inner, *chosen, replicas=3)[1] for inner in ("fsdp", "none")))


@pytest.mark.slow(except_for=["fsdp-sim_ethernet"])
@pytest.mark.parametrize(("inner", "hardware"), [*product(INNER, ["sim_ethernet"]), ("fsdp", "cpu")])
def test_synchronous_servers_take_the_step_of_the_global_batch(inner, hardware):
    problem = HARD_CHAIN
    chosen = "algorithm=parameter_server", "algorithm.consistency=synchronous", "algorithm.num_servers=2"
    found = trained(problem, inner, *chosen, f"hardware={hardware}")[1]
    expected = by_pytorch(problem, "groups", max_grad_norm=CLIP)
    assert_equal(found, {name: expected[name] for name in found})


def test_servers_follow_the_schedule_of_all_reduce():
    problem, schedule = made(hard_chain), ["algorithm/schedule=cosine", "algorithm.schedule.warmup_epochs=0.3"]
    found = trained(problem, "none", "algorithm=parameter_server", "algorithm.consistency=synchronous", *schedule)[1]
    assert_equal(found, trained(problem, "none", "algorithm=all_reduce", *schedule)[1])


@pytest.mark.slow(except_for=["async_diloco-none-sim_ethernet"])
@pytest.mark.parametrize(
    ("name", "inner", "hardware"),
    [
        *product(["async_diloco", "elastic_averaging"], ["none", "all_reduce", "fsdp", "3d"], ["sim_ethernet"]),
        ("async_diloco", "fsdp", "cpu"),
    ],
)
def test_asynchronous_replicas_match_a_reference_applied_in_message_order(name, inner, hardware):
    problem, size = HARD_CHAIN, INNER[inner][1]
    slow = ["hardware.stragglers={0:3.0}"] if hardware != "cpu" else []
    chosen = f"algorithm={name}", "algorithm.period=2", "budget.epochs=2", f"hardware={hardware}", *slow
    execution, found = trained(problem, inner, *chosen)
    *workers, server = execution.interleavings
    batches = list_claimed_batches(problem, workers[::size])
    assert sum(map(len, batches)) == 20
    assert len(batches[0]) < len(batches[1]) or not slow
    given = plain(problem)[0], batches, [source // size for source in server.sources], 2
    if name == "async_diloco":
        assert_equal(found, plain_outer.async_diloco(*given, rate=0.7, size=2, momentum=0.5))
    else:
        assert_equal(found, plain_outer.elastic_averaging(*given, alpha=0.45))


@pytest.mark.slow(except_for=["all_reduce"])
@pytest.mark.parametrize("inner", ["all_reduce", "fsdp", "tensor"])
def test_a_replica_sends_each_weight_once(inner):
    problem = HARD_CHAIN
    execution, found = trained(problem, inner, "algorithm=local_sgd")
    parts = torch.cat([seen.part for seen in execution.observations if seen.member < INNER[inner][1]])
    assert parts.sort().values.tolist() == [*range(sum(each.numel() for each in found.values()))]


@pytest.mark.slow
def test_statistics_of_batch_norm_are_averaged_over_replicas():
    problem, chosen = made(with_batch_norm), ["algorithm=local_sgd", "algorithm.period=2"]
    staged = run(executed, problem, "pipeline", *chosen, optimizer="sgd")[1][0].state_dict()
    assert_equal(
        staged, run(executed, problem, "none", *chosen, "algorithm.accumulate=2", optimizer="sgd")[1][0].state_dict()
    )


@pytest.mark.parametrize(
    ("make", "inner", "settings", "message"),
    [
        (with_dropout, "fsdp", "algorithm.inner.num_workers=3", "inner.num_workers must divide hardware.num_workers=4"),
        (with_dropout, "fsdp", "algorithm.inner.shard_size=3", "inner.shard_size must divide algorithm.inner.num_work"),
        (with_dropout, "fsdp", "algorithm/optimizer@algorithm.outer=muon", "@algorithm.outer=sgd"),
        (hard_chain, "pipeline", "algorithm/compression=top_k", "copies of the tied parameter 3.up.weight differ"),
        (with_batch_norm_alone, "pipeline", "algorithm=async_diloco", "server's model"),
    ],
)
def test_compositions_that_would_train_the_model_wrongly_are_refused(make, inner, settings, message):
    with pytest.raises(UserError, match=message):
        run(checked, made(make, PLAN), inner, *([] if "algorithm=" in settings else ["algorithm=diloco"]), settings)


@pytest.mark.parametrize(("period", "is_too_long"), [(4, False), (400, True)])
def test_streaming_diloco_notes_a_budget_that_ends_within_its_first_period(period, is_too_long):
    chosen = "algorithm=streaming_diloco", f"algorithm.period={period}", "algorithm.fragments=2", "budget.epochs=3"
    _, notes = run(checked, HARD_CHAIN, "fsdp", *chosen)
    assert any(note.startswith(f"algorithm.period={period}: budget.epochs=3") for note in notes) == is_too_long


def test_the_name_of_a_run_shows_the_changed_settings_of_its_inner_step():
    schedule = "algorithm/pipeline_schedule@algorithm.inner.pipeline_schedule=gpipe"
    setup, _ = run(checked, made(with_dropout, PLAN), "pipeline", "algorithm=diloco", schedule)
    name = describe_run(setup, {}, None).name
    assert all(each in name for each in ("inner=parallel_3d", "inner.mesh.pipeline=2", "inner.pipeline_schedule=gpipe"))


@dataclass(frozen=True)
class WithoutReplica(LocalSGD):
    def train(self, worker, problem):
        for _ in worker.batches(problem, self.batch_size):
            pass


def test_a_subclass_that_builds_no_replica_cannot_have_an_inner_step():
    setup, _ = run(checked, made(with_dropout), "fsdp", "algorithm=local_sgd")
    setup = replace(setup, algorithm=WithoutReplica(**vars(setup.algorithm)))
    failure = setup.machine.execute(make_program(setup), lambda samples: None).failure
    assert "algorithm/inner would be ignored" in str(failure)
