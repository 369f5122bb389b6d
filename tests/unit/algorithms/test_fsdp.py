"""Sharded data parallelism: what all_reduce computes, with a shard on each worker, and what that sends and keeps."""

from dataclasses import dataclass, replace
from unittest.mock import MagicMock

import pytest
import torch
import torch.distributed as dist
from composed import execution, setup, unchecked
from run_models import average_snapshots
from torch import nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.testing._internal.distributed.fake_pg import FakeStore

from algorithms.parts.step.shards import JoinedShards, shard_of
from harness.errors import UserError
from harness.problems.layered import Layered
from harness.runner.program.making import make_program

STEPS, GLOBAL_BATCH = 4, 24
MLP = ["problem=digits_mlp", "problem.dtype=float64", "problem.hidden_sizes=[6, 3]", "budget.observations=2"]
MLP += ["tracking=none", f"budget.epochs={STEPS * GLOBAL_BATCH / 1437}", "algorithm.learning_rate=0.1"]
SHAPES = [(6, 64), (6,), (3, 6), (3,), (10, 3), (10,)]  # 3 rows, for 4 workers
HYBRID = "algorithm.shard_size=2"
KEPT, AHEAD, AGAIN = "algorithm.reshard_after_forward=false", "algorithm.prefetch=2", "algorithm.checkpointing=true"


def run(algorithm, hardware, workers, *overrides):
    """The weights of the whole model at all observations, and all that came of it."""
    shares = (
        f"algorithm.batch_size={GLOBAL_BATCH // workers}",
        f"hardware={hardware}",
        f"hardware.num_workers={workers}",
    )
    done = execution(*MLP, f"algorithm={algorithm}", *shares, *overrides)
    assert done.failure is None, done.failure
    observations, _ = average_snapshots(done.observations, workers)
    return torch.stack([observation.parameters for observation in observations]), done


@pytest.fixture(scope="module")
def minibatch_sgd():
    return run("sgd", "sim_ethernet", 1)[0]


ALL = ("fsdp", KEPT, AHEAD, AGAIN)
VARIANTS = [
    ("fsdp",),
    ("fsdp", KEPT),
    ("fsdp", AHEAD),
    ("fsdp", AGAIN),
    ALL,
    ("fsdp_plain",),
    ("zero1",),
    ("zero1_plain",),
]
CASES = [(variant, "sim_dgx", 4) for variant in VARIANTS]
CASES += [(("fsdp", HYBRID, AHEAD), "sim_ethernet", 4), (("fsdp", "algorithm.shard_size=1"), "sim_ethernet", 2)]
CASES += [(("fsdp", HYBRID), "sim_ethernet", 1), (("fsdp", HYBRID, AHEAD, AGAIN), "cpu", 4)]
CASES += [((algorithm,), "cpu", 2) for algorithm in ("fsdp_plain", "zero1", "zero1_plain")]


@pytest.mark.slow(except_for=["('zero1_plain',)-sim_dgx-4", "('fsdp', 'shard_size=2')-sim_ethernet-1"])
@pytest.mark.parametrize(
    ("variant", "hardware", "workers"), CASES, ids=lambda value: str(value).replace("algorithm.", "")
)
def test_fsdp_equals_minibatch_sgd_with_the_global_batch(minibatch_sgd, variant, hardware, workers):
    weights, _ = run(variant[0], hardware, workers, *variant[1:])
    # rtol 1e-12: the order of sums differs between ranks
    torch.testing.assert_close(weights, minibatch_sgd, rtol=1e-12, atol=1e-13)


@pytest.mark.slow(except_for=["zero1"])
@pytest.mark.parametrize("algorithm", ["fsdp", "fsdp_plain", "zero1", "zero1_plain"])
def test_optimizer_and_schedule_match_all_reduce(algorithm):
    chosen = ["algorithm/optimizer=adamw", "algorithm/schedule=cosine", "algorithm.learning_rate=0.01"]
    weights, _ = run(algorithm, "sim_ethernet", 3, *chosen)
    reference, _ = run("all_reduce", "sim_ethernet", 3, *chosen)
    torch.testing.assert_close(weights, reference, rtol=1e-12, atol=1e-13)


@pytest.mark.slow(
    except_for=[
        "('fsdp', 'algorithm.reshard_after_forward=false', 'algorithm.prefetch=2', 'algorithm.checkpointing=true')-cnn"
    ]
)
@pytest.mark.parametrize(("variant", "problem"), [(ALL, "cnn"), (("fsdp_plain",), "transformer")], ids=str)
def test_any_sequential_model_can_be_sharded(variant, problem):
    chosen = [f"problem={problem}", "problem.dtype=float64", "problem.evaluated_samples=1", "budget.observations=1"]
    chosen += ["hardware=sim_ethernet", "hardware.num_workers=3", "algorithm.batch_size=4", "tracking=none"]
    chosen += ["budget.epochs=0.01" if problem == "transformer" else "budget.epochs=0.03"]
    found = []
    for algorithm, *more in (variant, ("all_reduce",)):
        done = execution(f"algorithm={algorithm}", *chosen, *more)
        assert done.failure is None, done.failure
        found.append(average_snapshots(done.observations, 3)[0][-1].parameters)
    torch.testing.assert_close(*found, rtol=1e-12, atol=1e-13)


@pytest.mark.parametrize("algorithm", ["all_reduce", "fsdp", "zero1", "zero1_plain"])
def test_linear_scaling_multiplies_the_learning_rate(algorithm):
    weights, _ = run(algorithm, "sim_ethernet", 2, "algorithm.learning_rate=0.05", "algorithm.linear_scaling=true")
    reference, _ = run("all_reduce", "sim_ethernet", 2, "algorithm.learning_rate=0.1")
    torch.testing.assert_close(weights, reference, rtol=1e-12, atol=1e-13)


def test_prefetching_all_gathers_shortens_the_run():
    waits_s, hides_s = (run("fsdp", "sim_ethernet", 2, *chosen)[1].run_s for chosen in [(), (AHEAD,)])
    assert hides_s < waits_s


def test_hsdp_within_hosts_is_faster_than_sharding_across_hosts():
    hosts = [
        "hardware.network.devices_per_host=2",
        "hardware.network.bandwidth_bytes_per_s=1e6",
    ]  # costs more than launches
    wide_s, hybrid_s = (run("fsdp", "sim_dgx", 4, *hosts, *chosen)[1].run_s for chosen in [(), (HYBRID,)])
    assert hybrid_s < wide_s


def test_shards_are_equal_and_padded():
    assert [shard_of(torch.arange(5.0), rank, 3).tolist() for rank in range(3)] == [[0, 1], [2, 3], [4, 0]]
    assert [shard_of(torch.arange(1.0), rank, 2).tolist() for rank in range(2)] == [[0], [0]]


def test_joined_shards_have_the_right_indices():
    vectors = [torch.arange(5.0), torch.arange(5.0, 6.0), torch.arange(6.0, 9.0)]
    for rank in range(3):
        shards = JoinedShards(vectors, rank, 3)
        assert len(shards.flat) == sum(shards.sizes) == 2 + 1 + 1
        assert shards.kept().tolist() == shards.indices.tolist()  # values are places here
    everyones = [JoinedShards(vectors, rank, 3).indices for rank in range(3)]
    assert torch.cat(everyones).sort().values.tolist() == list(range(9))


def test_a_shard_size_that_does_not_divide_the_workers_is_refused():
    with pytest.raises(UserError, match=r"algorithm\.shard_size.*hardware\.num_workers=4.*3"):
        setup("algorithm=fsdp", "algorithm.shard_size=3", *MLP, "hardware=sim_ethernet", "hardware.num_workers=4")


@pytest.mark.slow(except_for=["logistic_regression"])
@pytest.mark.parametrize("problem", ["least_squares", "logistic_regression", "matrix_completion"])
def test_a_problem_without_layers_is_sharded_too(problem):
    chosen = [f"problem={problem}", "problem.dtype=float64", "hardware=sim_ethernet", "hardware.num_workers=2"]
    if problem == "logistic_regression":
        chosen += ["problem.synthetic_samples=100", "problem.synthetic_features=101"]
        chosen += ["problem.synthetic_nonzeros_per_sample=5"]
    composed, found = setup(*chosen, "algorithm=all_reduce"), []
    for name in ("all_reduce", "fsdp", "fsdp_plain"):
        algorithm = unchecked(*chosen, f"algorithm={name}", "algorithm.batch_size=4").algorithm
        program = replace(make_program(composed), algorithm=algorithm, budget_samples=16, milestones=(16,))
        done = composed.machine.execute(program, lambda samples: None)
        assert done.failure is None, done.failure
        found.append(average_snapshots(done.observations, 2)[0][-1].parameters)
    torch.testing.assert_close(found[1:], found[:1] * 2, rtol=1e-12, atol=1e-13)


@pytest.mark.parametrize("setting", ["algorithm.shard_size=-1", "algorithm.prefetch=-1", "algorithm.param_dtype=int8"])
def test_invalid_settings_are_refused(setting):
    with pytest.raises(UserError, match=setting.partition("=")[0]):
        setup("algorithm=fsdp", *MLP, setting)


EVEN = "problem.hidden_sizes=[48]"
PARAMETERS = 48 * 64 + 48 + 10 * 48 + 10
PADDED = 48 * 64 + 48 + 12 * 48 + 12  # of 10 rows on 4 workers


def wire(algorithm, workers, *overrides):
    """Elements that all devices send in a step, by the counters of their links."""
    _, done = run(algorithm, "sim_dgx", workers, EVEN, *overrides)
    sent = [link["payload_bytes"] for name, link in done.facts["links"].items() if name.endswith(".out")]
    assert len(sent) == workers
    return sum(sent) / 8 / STEPS


@pytest.mark.slow
def test_bytes_on_links_match_the_closed_forms():
    """NCCL's rings of 4: (P - 1) n to gather or to reduce-scatter, 2 (P - 1) n to all-reduce."""
    assert wire("all_reduce", 4) == pytest.approx(6 * PARAMETERS)
    assert wire("fsdp", 4) == pytest.approx(1.5 * 6 * PADDED)
    assert wire("fsdp", 4, KEPT) == pytest.approx(6 * PADDED)
    assert wire("fsdp_plain", 4) == pytest.approx(1.5 * 6 * (PARAMETERS + 2))
    assert wire("zero1_plain", 4) == pytest.approx(6 * (PARAMETERS + 2))
    assert wire("zero1", 4) == pytest.approx(1.5 * 6 * PARAMETERS)
    assert wire("fsdp", 4, AGAIN) == wire("fsdp", 4, AHEAD) == wire("fsdp", 4)


def test_bytes_on_links_are_as_expected_under_hybrid_sharding():
    """Of 2 groups of 2: 4 x (3 n / 2 within + 2 n / 2 / 2 between them)."""
    assert wire("fsdp", 4, HYBRID) == pytest.approx(4 * (3 / 2 + 1 / 2) * PARAMETERS)
    assert wire("fsdp", 4, "algorithm.shard_size=1") == pytest.approx(6 * PARAMETERS)
    assert wire("fsdp", 2) == pytest.approx(2 * (3 / 2) * PARAMETERS)


def test_mixed_precision_bytes_follow_param_dtype_and_reduce_dtype():
    mixed = ["algorithm.param_dtype=bfloat16", "algorithm.reduce_dtype=float32"]
    assert wire("fsdp", 2, *mixed) == pytest.approx(2 * (2 / 2 / 4 + 1 / 2 / 2) * PARAMETERS)  # of 8 bytes 2, and 4


def taken(algorithm, workers, *overrides, hardware="sim_dgx"):
    """Elements of the worker that keeps most, by what they are for."""
    _, done = run(algorithm, hardware, workers, EVEN, "algorithm/optimizer=adamw", *overrides)
    found = {
        name: done.metrics[f"mem/{name}_bytes_max"] / 8 for name in ("parameter", "gradient", "optimizer", "activation")
    }
    return found | {"optimizer": found["optimizer"] - 4 / 2}  # which counts the steps of 4 tensors, in float32


def test_hsdp_and_zero1_shard_the_expected_kinds_of_memory():
    whole = taken("fsdp", 4, "algorithm.shard_size=1")
    assert [whole[name] for name in ("parameter", "gradient", "optimizer")] == [PARAMETERS, PARAMETERS, 2 * PARAMETERS]
    hybrid = taken("fsdp", 4, HYBRID)
    assert [hybrid[name] * 2 for name in ("parameter", "gradient", "optimizer")] == [
        PARAMETERS,
        PARAMETERS,
        2 * PARAMETERS,
    ]
    plain = taken("zero1_plain", 4)
    assert (plain["parameter"], plain["gradient"]) == (PARAMETERS, PARAMETERS)
    assert plain["optimizer"] == pytest.approx(2 * (PARAMETERS + 2) / 4, abs=2)  # one tensor's steps are counted
    assert {each["activation"] for each in (whole, hybrid, plain)} == {6 * 123 + 2}


@pytest.mark.parametrize(("algorithm", "hardware"), [("ddp", "sim_dgx"), ("all_reduce", "sim_dgx")])
def test_data_parallel_workers_keep_unsharded_parameters_and_optimizer_state(algorithm, hardware):
    samples = GLOBAL_BATCH // 2
    found = taken(algorithm, 2, hardware=hardware)
    assert found.pop("optimizer") == pytest.approx(2 * PARAMETERS, abs=2)  # which counts the steps of one tensor, not 4
    assert found == {"parameter": PARAMETERS, "gradient": PARAMETERS, "activation": samples * 123 + 2}
    parted = taken(algorithm, 2, "algorithm.accumulate=3", hardware=hardware)
    assert parted["activation"] == samples / 3 * 123 + 2  # of one part at a time


@dataclass(frozen=True)
class Deep(Layered):
    """Blocks of hidden layers, in which there is something to forget."""

    num_samples = 64

    def build_model(self, device, seed):
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(seed)
            return nn.Sequential(*(self.block() for _ in range(4)))

    def block(self):
        return nn.Sequential(*(part for _ in range(3) for part in (nn.Linear(96, 96), nn.Tanh())))

    def gather(self, samples):
        inputs = torch.arange(96.0).add(samples[:, None]).cos()
        return inputs, inputs.roll(1, 0)

    def objective(self, outputs, targets):
        return (outputs - targets).square().mean()

    def evaluate(self, model):
        return {}


def deep(*overrides):
    """A run of it without overheads, on devices for which flops are all that counts."""
    composed = setup(
        "algorithm=fsdp",
        "problem=digits_mlp",
        "hardware=sim_dgx",
        "hardware.num_workers=2",
        *overrides,
        "hardware.compute.operator_overhead_s=0",
        "hardware.compute.memory_bytes_per_s=1e30",
        "hardware.compute.backward_overhead_s=0",
        "hardware.compute.kernel_latency_s=0",
        "hardware.compute.flops_per_s={float32: 1e9}",
        "algorithm.batch_size=32",
        "algorithm.learning_rate=0.1",
        "tracking=none",
    )
    problem = Deep("float32", 0.1, 32, 0.1, 0.0)
    program = replace(make_program(composed), problem=problem, budget_samples=128, milestones=(128,))
    done = composed.machine.execute(program, lambda samples: None)
    assert done.failure is None, done.failure
    return average_snapshots(done.observations, 2)[0][-1].parameters, done


def test_checkpointing_adds_a_third_of_compute_and_keeps_layer_inputs():
    (weights, whole), (same, again) = deep(), deep(AGAIN)
    assert torch.equal(weights, same)
    # forward, backward as much twice, and forward once more; the first layer's inputs need no gradient
    matrices = 4 * 3
    expected = (4 * matrices - 1) / (3 * matrices - 1)
    ratio = again.workers[0].compute_s / whole.workers[0].compute_s
    assert ratio == pytest.approx(expected, rel=0.02)  # tanh and the optimiser's step are no matrix products
    kept = {name: done.metrics["mem/activation_bytes_max"] for name, done in (("whole", whole), ("again", again))}
    # of 32 samples, 96 values each: the inputs of 4 blocks and the difference to the targets; else, of the 12 layers,
    # what tanh gives and the next one takes, and the first one's inputs; 4 bytes of loss
    assert (kept["whole"], kept["again"]) == (14 * 4 * 32 * 96 + 4, 5 * 4 * 32 * 96 + 4)


class FakeDeep(Deep):
    is_fake = True


@pytest.fixture
def of_eight():
    """The rank in a group of 8 whose collectives do nothing, as fake tensors ask for."""
    dist.init_process_group("fake", store=FakeStore(), rank=3, world_size=8)
    yield 3
    dist.destroy_process_group()


@pytest.mark.slow(except_for=["('zero1_plain',)"])
@pytest.mark.parametrize("variant", [*VARIANTS, ("fsdp", HYBRID, AHEAD, "algorithm.param_dtype=bfloat16")], ids=str)
def test_steps_work_with_fake_tensors(variant, of_eight):
    algorithm, *chosen = variant
    composed = setup(f"algorithm={algorithm}", *MLP, "hardware=sim_dgx", "hardware.num_workers=8", *chosen)
    batch, observed = torch.zeros(4), []
    with FakeTensorMode() as fake:
        worker = MagicMock(rank=of_eight, num_workers=8, device=torch.device("cpu"), seed=0)
        worker.sampler.elapsed_epochs, worker.sampler.total_epochs = 0, 1
        worker.sees_values = False
        worker.batches.return_value = [fake.from_tensor(batch)] * 2
        worker.observe = lambda model, samples, updates=1, part=None: observed.append(samples)
        composed.algorithm.train(worker, FakeDeep("float32", 0.1, 32, 0.1, 0.0))
    assert observed == [4, 4]


@pytest.mark.gpu
@pytest.mark.parametrize(("workers", "backend"), [(1, "nccl"), (2, "gloo")])
@pytest.mark.parametrize("variant", VARIANTS, ids=str)
def test_gpus_compute_the_same_weights_as_cpus(minibatch_sgd, variant, workers, backend):
    """To rtol 1e-12: sums are in another order, exponentials and logarithms another library's."""
    weights, done = run(variant[0], "gpus", workers, f"hardware.backend={backend}", *variant[1:])
    torch.testing.assert_close(weights, minibatch_sgd, rtol=1e-12, atol=1e-12)
    assert workers == 1 or sum(worker.sent_bytes for worker in done.workers) > 0
