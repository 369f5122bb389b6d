"""Models without values: what is predicted of a step, by identities and closed forms."""

from functools import cache

import pytest
from predicting import executed, setup_of
from torch import nn
from torch._subclasses.fake_tensor import FakeTensorMode

from hardware.simulated.costs.compute import Roofline
from hardware.simulated.prediction.known_error import Cluster, Feature, classify_model, find_beyond_dense, known_error
from harness.errors import UserError
from harness.problems.fake.tensors import FakeTensors
from harness.runner.program.making import make_program

SHARDED = ("algorithm=fsdp", "algorithm/optimizer=adamw", "hardware.network.devices_per_host=2")
SPLIT = ("algorithm=tensor_parallel", "hardware.num_workers=2", "hardware.network.devices_per_host=2")
MESH = (
    "algorithm=parallel_3d",
    "algorithm.mesh.pipeline=2",
    "algorithm.mesh.tensor=2",
    "algorithm.batch_size=2",
    "algorithm.micro_batches=2",
    "problem.samples=4",
    "budget.epochs=2",
    "hardware.network.devices_per_host=2",
)

FEW = ("hardware.num_workers=4", "problem.samples=4", "budget.epochs=2")  # two steps over two hosts


COPIES = ("algorithm/optimizer=adamw", "hardware.network.devices_per_host=2", *FEW)
RING = "hardware.protocol.algorithms={all_reduce: pipelined_ring}"
NAMES = ("all_reduce", "ddp", "zero1_plain", "fsdp_plain")
ALIKE = {"fsdp": (*SHARDED, *FEW), "tensor": SPLIT, "mesh": MESH}
ALIKE |= {name: (f"algorithm={name}", *COPIES, RING) for name in NAMES}
HYBRID = ("algorithm=fsdp", "algorithm.shard_size=2", "algorithm.checkpointing=true", "algorithm.prefetch=2")
SEQUENCE = ("algorithm.sequence_parallel=true", "problem.key_value_heads=4")
ORDERED = (*MESH, "algorithm.mesh.tensor=1", "hardware.num_workers=4")
ALIKE |= {
    "hsdp": (*HYBRID, "hardware.network.devices_per_host=2", *FEW),
    "sequence": (*SPLIT, *SEQUENCE, *FEW, "algorithm.batch_size=2"),
    "mesh sharded": (*MESH, *SEQUENCE, "algorithm.shard_data=true"),
    "mesh interleaved": (*ORDERED, "algorithm/pipeline_schedule=interleaved"),
    "mesh zero bubble": (*ORDERED, "algorithm/pipeline_schedule=zero_bubble", "algorithm.checkpointing=true"),
}


PART_OF_OTHERS = ("tensor", "mesh", "mesh interleaved", "sequence", "fsdp_plain", "zero1_plain", "fsdp", "all_reduce")


def alike(name):
    """What others consist of too is run when asked for."""
    return pytest.param(ALIKE[name], id=name, marks=pytest.mark.slow if name in PART_OF_OTHERS else ())


@pytest.mark.slow(except_for=["hsdp"])
@pytest.mark.parametrize("overrides", [alike(name) for name in ALIKE])
def test_collapse_does_not_change_the_prediction(overrides):
    found = {collapse: predicted(*overrides, f"hardware.collapse={collapse}") for collapse in ("auto", "none")}
    assert found["auto"].pop("predicted/simulated_ranks") < found["none"].pop("predicted/simulated_ranks")
    assert found["auto"]["predicted/step_s"] == pytest.approx(found["none"]["predicted/step_s"], rel=1e-9)
    exposed, of_all = (found[collapse]["predicted/exposed_comm_frac"] for collapse in ("auto", "none"))
    assert exposed >= of_all - 1e-9  # the last of a class to end a collective stands for it
    same = ("predicted/peak_memory_bytes_max", "predicted/mfu", "predicted/tokens_per_s_per_device")
    for key in same:
        assert found["auto"][key] == pytest.approx(found["none"][key], rel=1e-9)


def predicted(*overrides):
    done = executed(*overrides)[1]
    assert done.failure is None
    return {key: value for key, value in done.metrics.items() if key.startswith("predicted/")}


@pytest.mark.slow(except_for=["mesh"])
@pytest.mark.parametrize("overrides", [(*SHARDED, *FEW), (*MESH, "algorithm.checkpointing=true")], ids=["fsdp", "mesh"])
def test_cached_operator_results_match_torch(overrides, monkeypatch):
    remembered = predicted(*overrides)
    monkeypatch.setattr(FakeTensors, "dispatch", FakeTensorMode.dispatch)
    assert predicted(*overrides) == remembered


@pytest.mark.slow
def test_workers_with_different_tensors_are_all_simulated():
    """Torch's ZeRO-1 broadcasts new parameters from who has them: 1.5 times the traffic of an all-reduce."""
    found = predicted("algorithm=zero1", *COPIES)
    assert found["predicted/simulated_ranks"] == 4 and found["predicted/step_s"] > 0


@cache
def find_device(gpu: str) -> Roofline:
    return setup_of(*SHARDED, f"hardware/compute={gpu}").hardware.compute


@pytest.mark.parametrize(
    ("gpu", "ending"),
    [("a100", "of FSDP on A100s"), ("h100", "may differ")],
)
def test_the_known_error_depends_on_the_gpu_model(gpu, ending):
    devices = [find_device(gpu)]
    found = known_error(devices, (), host_frac=0.0)
    low, high, worst = (found[f"predicted/step_error_frac_{end}"] for end in ("low", "high", "max"))
    assert found["predicted/error_basis"].endswith(ending) and low < high and worst == max(-low, high)
    assert "waited for its host" in known_error(devices, (), host_frac=0.5)["predicted/error_basis"]


def test_an_error_is_stated_only_for_runs_of_a_measured_kind():
    def find_basis(gpu="a100", **kind):
        return known_error([find_device(gpu)], (), 0.0, **kind)["predicted/error_basis"]

    assert classify_model(make_program(setup_of(*SHARDED))) == "transformer"
    assert "given another" in find_basis(cluster=Cluster(has_step=True))
    assert "convolutional networks in one host" in find_basis(model="convolutional")
    assert "Ethernet" in find_basis(
        model="convolutional", unchecked=[Feature.SLOW_LINKS], cluster=Cluster(4, uses_tcp=True)
    )
    for kind in ({"gpu": "gb200"}, {"beyond": [Feature.EXPERTS]}, {"model": ""}):
        assert find_basis(**kind).startswith("unknown")


class ChannelAttention(nn.Linear):
    pass


@pytest.mark.parametrize("layer", [nn.Conv2d(1, 1, 1), nn.LSTM(1, 1)], ids=["convolution", "recurrence"])
def test_attention_beside_other_layers_does_not_get_the_error_of_transformers(layer, monkeypatch):
    model = nn.Sequential(layer, ChannelAttention(1, 1))
    monkeypatch.setattr("hardware.simulated.prediction.known_error.model_to_look_at", lambda problem: model)
    assert classify_model(make_program(setup_of(*SHARDED))) == ""


def test_the_known_error_names_features_that_the_measured_steps_lacked():
    assert find_beyond_dense(make_program(setup_of(*SHARDED))) == []
    assert find_beyond_dense(make_program(setup_of(*SHARDED, "algorithm.float8=true"))) == [Feature.FLOAT8]
    found = known_error([find_device("h100")], (), 0.0, beyond=[Feature.FLOAT8])
    assert "with float8 or context parallelism" in found["predicted/error_basis"]
    dense = known_error([find_device("h100")], (), 0.0)
    assert found["predicted/step_error_frac_high"] > dense["predicted/step_error_frac_high"]


def test_throughput_and_mfu_follow_from_the_step_time():
    setup, execution = executed(*SHARDED)
    step_s, problem = execution.metrics["predicted/step_s"], setup.problem
    assert execution.metrics["predicted/steps"] == 1 and step_s > 0
    tokens = problem.tokens_per_sample / step_s  # one sample a worker
    assert execution.metrics["predicted/tokens_per_s_per_device"] == pytest.approx(tokens)
    compute = setup.hardware.compute
    peak = compute.peak_flops_per_s["bfloat16"]  # the data sheet's, not what products reach
    assert compute.flops_per_s["bfloat16"] < peak == compute.peak("bfloat16")
    assert execution.metrics["predicted/mfu"] == pytest.approx(problem.flops_per_sample / step_s / peak)


def test_persistent_memory_is_shards_plus_optimizer_state():
    setup, execution = executed(*SHARDED, "hardware.compute.memory_bytes=1000.0")
    assert isinstance(execution.failure, UserError)
    words = str(execution.failure)
    assert words.startswith("out of modelled memory: rank 0 needs ") and "algorithm/optimizer=sgd" in words
    stays_gib = float(words.split("of which ")[1].split()[0])
    shards = 3 * 2 * setup.problem.num_parameters / 8  # bfloat16 weights, and two averages of each
    assert stays_gib * 2**30 == pytest.approx(shards, rel=0.05)  # blocks of 512 bytes, norms, and numbers of samples
    assert execution.metrics["predicted/peak_memory_bytes_max"] > shards


def test_activation_memory_follows_batch_size_and_checkpointing():
    peaks = {}
    for batch_size, checkpointing in ((1, False), (4, False), (4, True)):
        given = (f"algorithm.batch_size={batch_size}", f"algorithm.checkpointing={checkpointing}")
        peaks[batch_size, checkpointing] = executed(*SHARDED, *given)[1].metrics["predicted/peak_memory_bytes_max"]
    assert peaks[1, False] < peaks[4, True] < peaks[4, False]


REFUSED = {
    "hardware.stragglers makes ranks differ.*hardware.collapse=none": (*SHARDED, "hardware.stragglers={3: 2.0}"),
    "hardware.compute.jitter makes ranks differ": (*SHARDED, "hardware.compute.jitter=exponential"),
    "network.changes makes ranks differ": (*SHARDED, "hardware.network.changes={card0.up: {1.0: 0.5}}"),
    "algorithm=pipedream is not predicted, as its batches overlap.*: use algorithm=.*pipeline": (
        "algorithm=pipedream",
    ),
    "algorithm=sgd is not predicted, as its step is that of all_reduce": ("algorithm=sgd", "hardware.num_workers=1"),
    "hardware=cpu computes with values": ("algorithm=fsdp", "hardware=cpu", "hardware.num_workers=1"),
    "hardware/compute": (*SHARDED, "hardware/compute=fixed"),
    "hardware.collapse .*'all'": (*SHARDED, "hardware.collapse=all"),
}


@pytest.mark.slow(
    except_for=[
        "hardware.stragglers makes ranks differ.*hardware.collapse=none",
        "hardware.compute.jitter makes ranks differ",
        "network.changes makes ranks differ",
        "hardware/compute",
        "hardware.collapse .*'all'",
    ]
)
@pytest.mark.parametrize("words", REFUSED)
def test_unsupported_predictions_are_refused(words):
    with pytest.raises(UserError, match=words):
        executed(*REFUSED[words])
