"""Compressed averages, and the algorithms that take them: the same on all workers, as small as they say, and they
converge."""

import pytest
import torch
import torch.distributed as dist
from composed import execution, options, setup
from run_models import average_snapshots
from simulated_ranks import execute, results
from torch import nn

from algorithms.parts.compression.averaging import Averaging, WholeMean
from algorithms.parts.compression.compressor import Uncompressed
from algorithms.parts.compression.power_sgd import PowerSGD
from algorithms.parts.compression.quantization import QSGD, Half, Sign
from algorithms.parts.compression.sparsification import RandomK, TopK
from harness.errors import UserError
from harness.runner.evaluation.snapshots import evaluate_snapshots
from harness.runner.program.making import make_program

WORKERS = 3
SHAPES = (6, 4), (5, 3)  # outputs and inputs of the layers of a model, which has biases too
SIZE = 6 * 4 + 6 + 5 * 3 + 5
COMPRESSORS = [Uncompressed(), Half(False, "float16"), Half(True, "bfloat16"), TopK(True, 0.2), Sign(True)]
COMPRESSORS += [RandomK(True, 0.2, False), RandomK(False, 0.2, True), QSGD(True, 4, False), QSGD(False, 4, True)]
MESSAGES = sorted({*options("algorithm/compression")} - {"power_sgd", "quantized_top_k", "dct_top_k"})

CONVEX = ["problem=least_squares", "problem.samples=240", "problem.features=12", "problem.condition=3.0"]
CONVEX += ["problem.dtype=float64", "budget.observations=1", "tracking=none", "algorithm.batch_size=40"]
CONVEX += ["hardware=sim_ethernet", "hardware.num_workers=2", "algorithm.learning_rate=0.3", "budget.epochs=20"]
FEW = dict.fromkeys(("top_k", "random_k"), ("algorithm.compression.fraction=0.5",))  # one of 12 entries is late
FEW |= dict.fromkeys(("block_top_k", "quantized_top_k", "dct_top_k"), ("algorithm.compression.k=6",))

STEPS = 5
MLP = ["problem=digits_mlp", "problem.dtype=float64", "budget.observations=1", "tracking=none"]
MLP += ["hardware.num_workers=2", "algorithm.batch_size=12", f"budget.epochs={STEPS * 24 / 1437}"]
LAYERS = (64, 64), (10, 64)
PARAMETERS = 64 * 64 + 64 + 10 * 64 + 10  # of that model
BYTES = {  # of one message of so many float64 numbers
    "none": lambda n: 8 * n,
    "half": lambda n: 2 * n,
    "top_k": lambda n: 12 * round(0.1 * n),
    "random_k": lambda n: 8 * round(0.1 * n) + 8,
    "sign": lambda n: 8 + -(-n // 8),
    "qsgd": lambda n: 8 + -(-n // 2),
    "float4": lambda n: -(-n // 128) + -(-n // 2),
    "power_sgd": lambda n: 8 * (64 + 10 + sum(2 * (rows + columns) for rows, columns in LAYERS)),
}


def vectors(rank, steps=3):
    return torch.randn(steps, SIZE, dtype=torch.float64, generator=torch.Generator().manual_seed(rank))


def model():
    return nn.Sequential(*(nn.Linear(inputs, outputs, dtype=torch.float64) for outputs, inputs in SHAPES))


def means(compression):
    """Of every worker: what it had after each average."""

    def body(worker):
        averaging = compression.averaging(model(), worker)
        for vector in (sequence := vectors(worker.rank)):
            averaging.average_(vector)
        return sequence

    return results(body, WORKERS)


@pytest.mark.parametrize("compressor", [*COMPRESSORS, PowerSGD(1, True, True), PowerSGD(1, False, False)], ids=str)
def test_all_workers_get_the_same_average(compressor):
    first, *others = means(compressor)
    assert all(torch.equal(first, other) for other in others)


@pytest.mark.parametrize("compressor", COMPRESSORS, ids=str)
def test_the_average_is_the_mean_of_the_decoded_messages(compressor):
    def said(rank):
        sender = compressor.sender(torch.Generator().manual_seed(rank))  # of seed 0
        return torch.stack([compressor.decode(sender.encode(each), each).clone() for each in vectors(rank)])

    expected = sum(said(rank) for rank in range(WORKERS)) / WORKERS
    # whoever sums in half precision has 8 bits, three times rounded
    rtol = 2e-2 if isinstance(compressor, Half) else 1e-12
    torch.testing.assert_close(means(compressor)[0], expected, rtol=rtol, atol=rtol)


@pytest.mark.parametrize("compressor", COMPRESSORS, ids=str)
def test_the_payload_is_one_message_per_worker(compressor):
    def body(worker):
        averaging = compressor.averaging(model(), worker)
        averaging.average_(vectors(worker.rank)[0])

    size = compressor.num_bytes(vectors(0)[0])
    assert [report.sent_bytes for report in execute(body, WORKERS).workers] == [size] * WORKERS


@pytest.mark.parametrize("compression", [*COMPRESSORS[:5], PowerSGD(1, True, True)], ids=str)
def test_background_averages_in_groups_equal_blocking_averages_of_the_same_size(compression):
    shapes = [torch.Size(shape) for shape in [(0, 4), *SHAPES, (11,)]]

    def in_groups(worker):
        group = [dist.new_group(ranks) for ranks in ([0, 2], [1, 3])][worker.rank % 2]
        fragments = [compression.averaging_of(each, worker, group) for each in (shapes, shapes[:1], shapes)]
        for pair in (sequence := vectors(worker.rank // 2, 4) * (1 + worker.rank % 2)).view(2, 2, -1):
            parts = pair[0], pair[0, :0], pair[1]
            for finish in [averaging.begin(part) for averaging, part in zip(fragments, parts, strict=True)]:
                finish()
        return sequence

    def blocking(worker):
        fragments = [compression.averaging_of(shapes[1:], worker) for _ in range(2)]
        for step, vector in enumerate(sequence := vectors(worker.rank, 4)):
            fragments[step % 2].average_(vector)
        return sequence

    grouped, expected = results(in_groups, 4), results(blocking, 2)[0]
    assert torch.equal(grouped[0], expected) and torch.equal(grouped[2], expected)
    assert not torch.equal(grouped[1], expected)


class Doubled(Averaging):
    def __init__(self, averaging):
        self.averaging = averaging

    def average_(self, vector):
        self.averaging.average_(vector)
        vector *= 2


class WithoutGroups(PowerSGD):
    def averaging(self, model, worker):
        return Doubled(super().averaging(model, worker))


def test_a_subclass_that_overrides_only_averaging_works_without_a_group():
    shapes = [each.shape for each in model().parameters()]

    def body(worker):
        with pytest.raises(UserError, match=r"must override averaging_of.*WithoutGroups"):
            WithoutGroups(1, True, True).averaging_of(shapes, worker, dist.new_group([0, 1, 2]))
        WithoutGroups(1, True, True).averaging_of(shapes, worker).begin(vector := vectors(worker.rank)[0])()
        return vector

    assert torch.equal(results(body, WORKERS)[0], 2 * means(PowerSGD(1, True, True))[0][0])


def test_uncompressed_vectors_are_averaged_in_place(monkeypatch):
    handed_in = []
    monkeypatch.setattr(dist, "all_reduce", lambda tensor, group, async_op: handed_in.append(tensor))
    monkeypatch.setattr(dist, "get_world_size", lambda group: 1)
    WholeMean().average_(vector := torch.ones(3))
    assert handed_in[0] is vector
    assert Uncompressed().encode(vector, torch.Generator()).data_ptr() == vector.data_ptr()


def loss(*overrides):
    composed = setup(*CONVEX, *overrides)
    done = composed.machine.execute(make_program(composed), lambda samples: None)
    assert done.failure is None, done.failure
    observations, _ = average_snapshots(done.observations, composed.num_workers)
    return evaluate_snapshots(composed.problem, 0, observations)[-1]["train/loss"], composed.problem.target_loss


@pytest.mark.slow(except_for=["none"])
@pytest.mark.parametrize("compression", options("algorithm/compression"))
def test_compressed_all_reduce_solves_a_convex_problem(compression):
    chosen = f"algorithm/compression={compression}", *FEW.get(compression, ())
    reached, target = loss("algorithm=all_reduce", *chosen)
    assert reached < target


@pytest.mark.slow
@pytest.mark.parametrize(
    ("compression", "consistency"),
    [*((each, "synchronous") for each in MESSAGES), ("top_k", "asynchronous")],
)
def test_compressed_pushes_solve_a_convex_problem(compression, consistency):
    servers = ["algorithm=parameter_server", f"algorithm.consistency={consistency}", "algorithm.num_servers=2"]
    reached, target = loss(*servers, f"algorithm/compression={compression}", *FEW.get(compression, ()))
    assert reached < target


@pytest.mark.slow(except_for=["power_sgd", "top_k"])
@pytest.mark.parametrize("compression", options("algorithm/compression"))
def test_compressed_model_deltas_solve_a_convex_problem(compression):
    chosen = f"algorithm/compression={compression}", *FEW.get(compression, ())
    reached, target = loss("algorithm=local_sgd", "algorithm.period=2", *chosen)
    assert reached < target


def test_a_single_worker_compresses_too():
    """Compression does not depend on whether anybody listens."""
    alone, target = loss("algorithm=all_reduce", "algorithm/compression=sign", "hardware.num_workers=1")
    whole, _ = loss("algorithm=all_reduce", "hardware.num_workers=1")
    assert alone != whole and alone < target


def run(hardware, *overrides):
    """What each rank sent, and the weights at the end."""
    done = execution(*MLP, f"hardware={hardware}", *overrides)
    assert done.failure is None, done.failure
    return [report.sent_bytes for report in done.workers], done.observations[-1].parameters


@pytest.mark.parametrize("compression", BYTES)
def test_compressed_all_reduce_sends_the_expected_bytes(compression):
    sent, _ = run("sim_ethernet", "algorithm=all_reduce", f"algorithm/compression={compression}")
    assert sent == [STEPS * BYTES[compression](PARAMETERS)] * 2


@pytest.mark.slow(except_for=["power_sgd"])
@pytest.mark.parametrize("compression", ["half", "top_k", "power_sgd"])  # one of each way to average
def test_compressed_all_reduce_is_equal_in_real_and_simulated_runs(compression):
    chosen = ["algorithm=all_reduce", f"algorithm/compression={compression}"]
    real, simulated = run("cpu", *chosen), run("sim_ethernet", *chosen)
    assert real[0] == simulated[0] == [STEPS * BYTES[compression](PARAMETERS)] * 2
    torch.testing.assert_close(real[1], simulated[1], rtol=1e-12, atol=1e-13)


@pytest.mark.slow(except_for=["sign"])
@pytest.mark.parametrize("compression", [each for each in MESSAGES if each in BYTES])
def test_compressed_pushes_have_the_expected_bytes(compression):
    """The pull is whole; a push has its number of samples too, and one more says goodbye."""
    chosen = ["algorithm=parameter_server", f"algorithm/compression={compression}", "algorithm.consistency=synchronous"]
    sent, _ = run("sim_ethernet", *chosen)
    push = BYTES[compression](PARAMETERS) + 8
    assert sent == [(STEPS + 1) * push] * 2 + [2 * STEPS * PARAMETERS * 8]


@pytest.mark.slow
def test_compressed_pushes_are_equal_in_real_and_simulated_runs():
    chosen = ["algorithm=parameter_server", "algorithm/compression=top_k", "algorithm.consistency=synchronous"]
    real, simulated = run("cpu", *chosen), run("sim_ethernet", *chosen)
    assert real[0] == simulated[0]
    torch.testing.assert_close(real[1], simulated[1], rtol=1e-12, atol=1e-13)


@pytest.mark.slow(except_for=["power_sgd"])
@pytest.mark.parametrize("compression", ["none", "half", "sign", "power_sgd"])
def test_local_sgd_sends_one_compressed_message_per_round(compression):
    sent, _ = run("sim_ethernet", "algorithm=local_sgd", "algorithm.period=2", f"algorithm/compression={compression}")
    assert sent == [STEPS // 2 * BYTES[compression](PARAMETERS)] * 2


def test_parameter_server_refuses_power_sgd():
    refusal = "algorithm/compression must support send/recv with algorithm=parameter_server, got PowerS"
    with pytest.raises(UserError, match=refusal):
        setup(*CONVEX, "algorithm=parameter_server", "algorithm/compression=power_sgd")


@pytest.mark.parametrize("compression", ["none", "sign"])
def test_more_servers_than_parameters_are_refused(compression):
    chosen = ["algorithm=parameter_server", f"algorithm/compression={compression}", "algorithm.num_servers=13"]
    with pytest.raises(UserError, match=r"algorithm\.num_servers.*12"):
        setup(*CONVEX, *chosen)
