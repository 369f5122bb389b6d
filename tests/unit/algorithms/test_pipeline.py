"""What pipelines promise: the unsplit model's gradients, how long workers wait, what they keep and send."""

import pytest
import torch
from composed import setup
from run_models import average_snapshots
from uniform import Uniform, pipeline, run

from algorithms.parts.pipeline.micro_batches import compute_sizes, pad_micro_batches
from algorithms.parts.pipeline.schedules import GPipe, Interleaved, OneFOneB, ZeroBubble, ZeroBubbleV
from harness.errors import UserError
from harness.runner.program.making import make_program

ORDERS = ["gpipe", "one_f_one_b", "interleaved", "zero_bubble", "zero_bubble_v"]
DEEP = ["problem=digits_mlp", "problem.dtype=float64", "problem.hidden_sizes=[9,8,7,10,6,8,9]", "tracking=none"]
STEPS = ["algorithm.batch_size=24", "algorithm.learning_rate=0.5", "budget.observations=2"]
BUDGET = "budget.epochs=0.0786"  # four batches, and one of 17 samples
PIPELINES = [GPipe(), OneFOneB(), Interleaved(2), Interleaved(3), ZeroBubble(1), ZeroBubble(2), ZeroBubbleV()]


def models(*overrides):
    """What was observed, shape (observations, parameters), and what came of the run."""
    composed = setup(*DEEP, *STEPS, BUDGET, *overrides)
    done = composed.machine.execute(make_program(composed), lambda samples: None)
    assert done.failure is None
    seen, _ = average_snapshots(done.observations, composed.num_workers)
    return torch.stack([each.parameters for each in seen]), done


@pytest.fixture(scope="module")
def sequential():
    return models("algorithm=sgd", "hardware=sim_cpu", "hardware.num_workers=1")[0]


def assert_unsplit(sequential, *overrides):
    split, _ = models("algorithm=pipeline", *overrides)
    moved = (sequential[-1] - sequential[0]).abs().max()
    assert moved > 1e-3
    # rtol 1e-12: sums of gradients in another order; measured differences are below 1e-16
    torch.testing.assert_close(split, sequential, rtol=1e-12, atol=1e-14)


@pytest.mark.slow(except_for=["interleaved-sim_ethernet-1"])
@pytest.mark.parametrize(
    ("order", "hardware", "workers"),
    [
        *((order, "sim_dgx", 4) for order in ORDERS),
        ("interleaved", "sim_ethernet", 1),
        ("one_f_one_b", "cpu", 2),
        ("zero_bubble_v", "cpu", 2),
    ],
)
def test_every_schedule_trains_the_unsplit_model(sequential, hardware, order, workers):
    chosen = [f"hardware={hardware}", f"algorithm/pipeline_schedule={order}", f"hardware.num_workers={workers}"]
    assert_unsplit(sequential, *chosen)


@pytest.mark.slow(except_for=["7"])
@pytest.mark.parametrize("micro_batches", [7, 24])
def test_micro_batches_need_not_divide_a_batch(sequential, micro_batches):
    chosen = ["hardware=sim_ethernet", "hardware.num_workers=3", f"algorithm.micro_batches={micro_batches}"]
    assert_unsplit(sequential, *chosen)


@pytest.mark.parametrize(("hardware", "workers"), [("sim_dgx", 4)])
def test_model_parallelism_trains_the_unsplit_model(sequential, hardware, workers):
    chosen = [f"hardware={hardware}", f"hardware.num_workers={workers}"]
    split, _ = models("algorithm=model_parallel", *chosen)
    torch.testing.assert_close(split, sequential, rtol=1e-12, atol=1e-14)


@pytest.mark.parametrize("problem", ["transformer", "cnn"])
def test_arbitrary_layers_may_return_views(problem):
    """Flattened images at the end of a stage, for one."""
    chosen = [f"problem={problem}", "problem.dtype=float64", "algorithm.batch_size=8", "algorithm.learning_rate=0.1"]
    chosen += ["budget.observations=1", "tracking=none", "hardware=sim_ethernet"]
    chosen += [f"budget.epochs={16 / setup(*chosen, 'algorithm=sgd').problem.num_samples}"]
    split = ["algorithm=pipeline", "algorithm.micro_batches=4", "algorithm/pipeline_schedule=zero_bubble_v"]
    seen = []
    for workers, own in ((1, ["algorithm=sgd"]), (2, split)):
        composed = setup(*chosen, *own, f"hardware.num_workers={workers}")
        done = composed.machine.execute(make_program(composed), lambda samples: None)
        assert done.failure is None
        seen.append(average_snapshots(done.observations, workers)[0][-1].parameters)
    torch.testing.assert_close(seen[1], seen[0], rtol=1e-12, atol=1e-14)


@pytest.mark.slow(except_for=["GPipe()-1-3"])
@pytest.mark.parametrize(
    ("order", "workers", "micro_batches"), [*((order, 3, 6) for order in PIPELINES), (GPipe(), 1, 3)], ids=str
)
def test_idle_time_matches_the_bubble_formulas(order, workers, micro_batches):
    steps = 3
    layers = workers * order.stages_per_worker
    _, done = run(pipeline(order, micro_batches, micro_batches), workers, layers, steps)
    work_s = 3.0 * steps * micro_batches * order.stages_per_worker
    assert [worker.compute_s for worker in done.workers] == [work_s] * workers
    waits = 1 - work_s / done.run_s
    if isinstance(order, ZeroBubbleV):  # a step goes over into the next: the pipeline is filled and drained once
        assert done.run_s == pytest.approx(work_s + workers - 1, rel=1e-9)
    else:
        assert waits == pytest.approx(order.bubble_frac(workers, micro_batches), rel=1e-9, abs=1e-12)


def test_one_micro_batch_leaves_all_but_one_worker_waiting():
    _, done = run(pipeline(GPipe(), 1, 4), 4, 4, 2)
    assert done.run_s == 2 * 4 * 3.0
    assert sum(worker.compute_s for worker in done.workers) == pytest.approx(done.run_s)


PROMISED = [  # forward passes that a worker keeps at most
    (GPipe(), lambda p, m, rank: m),
    (OneFOneB(), lambda p, m, rank: p - rank),
    (Interleaved(2), lambda p, m, rank: 2 * (p - 1 - rank) + p + 1),
    (ZeroBubble(1), lambda p, m, rank: p),
    (ZeroBubbleV(), lambda p, m, rank: 2 * p),
]


@pytest.mark.slow(except_for=["GPipe()-3-9"])
@pytest.mark.parametrize(("workers", "micro_batches"), [(3, 9)])
@pytest.mark.parametrize(("order", "promised"), PROMISED, ids=[str(order) for order, _ in PROMISED])
def test_activation_lifetimes_match_the_schedule(order, promised, workers, micro_batches):
    layers = workers * order.stages_per_worker
    problem, _ = run(pipeline(order, micro_batches, micro_batches), workers, layers, 2)
    most = {min(held.layers): held.most for held in problem.held if held.layers}
    assert most == {rank: promised(workers, micro_batches, rank) for rank in range(workers)}
    assert all(held.now == 0 for held in problem.held)


@pytest.mark.slow(except_for=["ZeroBubble(stages=1)"])
@pytest.mark.parametrize("order", PIPELINES, ids=str)
def test_activations_and_their_gradients_are_all_that_is_sent(order):
    workers, batch, micro_batches, steps = 3, 14, 6, 2
    layers = workers * order.stages_per_worker
    _, done = run(pipeline(order, micro_batches, batch), workers, layers, steps)
    held = [order.held(rank, workers) for rank in range(workers)]
    owner = {stage: rank for rank, stages in enumerate(held) for stage in stages}
    crossings = sum(owner[stage] != owner[stage + 1] for stage in range(layers - 1))
    rows = micro_batches * -(-batch // micro_batches)  # with those that fill up micro-batches
    sent = sum(worker.sent_bytes for worker in done.workers)
    assert sent == 2 * crossings * steps * rows * 3 * 8  # float64, three wide


@pytest.mark.parametrize("samples", [9, 15])
def test_the_last_batch_may_have_fewer_samples_than_micro_batches(samples):
    one, split = (run(pipeline(OneFOneB(), 8, 8), workers, 4, 0, samples=samples)[1].observations for workers in (1, 4))
    parameters = torch.cat([seen.parameters for seen in sorted(split, key=lambda seen: seen.member)])
    torch.testing.assert_close(parameters, one[-1].parameters, rtol=1e-12, atol=1e-14)


def test_batches_are_divided_into_micro_batches_as_equally_as_possible():
    assert compute_sizes(2, 4) == [1, 1, 0, 0]
    assert pad_micro_batches([2, 1, 0]).tolist() == [0, 1, 2, 0, 0, 0]


REFUSED = [
    (
        ["hardware.num_workers=4", "problem.hidden_sizes=[8,8]"],
        r"needs 4 layers .*: set hardware.num_workers=3, or problem.hidden_sizes=\[8,8,8\]",
    ),
    (
        ["algorithm/pipeline_schedule=interleaved", "problem.hidden_sizes=[]"],
        r"the model has 1: set problem.hidden_sizes=\[64,64,64\]",
    ),
    (
        ["algorithm.micro_batches=25"],
        "at most algorithm.batch_size=24, got 25: set algorithm.micro_batches=24, or algorithm.batch_size=25",
    ),
    (
        ["algorithm.micro_batches=7", "algorithm/pipeline_schedule=interleaved"],
        "must be a multiple of 2, the number of workers",
    ),
    (
        ["hardware.num_workers=5", "algorithm/pipeline_schedule=zero_bubble_v"],
        "needs 10 layers with parameters, 2 per worker",
    ),
    (["hardware/compute=fixed"], "hardware/compute=fixed charges a worker for whole samples"),
    (["algorithm.balance=height"], "algorithm.balance must be one of layers, blocks, parameters, flops, measured"),
]


@pytest.mark.parametrize(("overrides", "message"), REFUSED, ids=str)
def test_invalid_settings_are_refused_in_one_sentence(overrides, message):
    with pytest.raises(UserError, match=message):
        setup(*DEEP, *STEPS, "algorithm=pipeline", "hardware=sim_ethernet", "hardware.num_workers=2", *overrides)


@pytest.mark.slow
def test_a_model_that_is_not_a_chain_of_layers_cannot_be_pipelined():
    with pytest.raises(
        UserError,
        match=r"problem=\w+.*chain.*problem=cnn\|digits_mlp\|mnist1d\|.*\|transformer",
    ):
        setup("problem=logistic_regression", "algorithm=pipeline", "hardware=sim_ethernet")


@pytest.mark.parametrize("algorithm", ["pipeline", "parallel_3d", "model_parallel"])
def test_measured_balance_is_refused_with_fake_tensors(algorithm):
    rule = "algorithm.balance .*flops.*fake tensors"
    with pytest.raises(UserError, match=rule):
        setup(f"algorithm={algorithm}", "problem=transformer_8b", "hardware=sim_dgx", "algorithm.balance=measured")


def test_the_predicted_bubble_is_reported_as_a_metric():
    for workers, waits in ((4, 3 / 11), (1, 0.0)):
        chosen = ["algorithm=pipeline", "hardware=sim_ethernet", f"hardware.num_workers={workers}"]
        assert setup(*DEEP, *STEPS, *chosen).preflight.metrics == {"pipeline/bubble_frac": waits}


def test_stages_need_no_shape_inference(monkeypatch):
    """Torch would otherwise run the model once to learn them, on the clock."""
    calls = []
    forward = Uniform.objective
    monkeypatch.setattr(Uniform, "objective", lambda *given: calls.append(len(given[1])) or forward(*given))
    run(pipeline(GPipe(), 4, 20), 2, 2, 1)
    assert calls.count(5) == 4  # dry runs before the run have other sizes
