"""Every algorithm on hardware=gpus computes what it does on CPUs: on pretended GPUs, or on real ones (-m gpu)."""

import json
from dataclasses import replace

import pytest
import torch
from commands import ROOT, command, module, python
from composed import options, setup
from own_models import ADAMW, EVERYTHING, assert_equal, by_pytorch, by_twinclock, problem_of
from pretended_gpus import COUNT, pretend

from algorithms.flat import flatten_
from harness.runner.program.making import make_program

pytestmark = pytest.mark.linux("simulated CUDA devices")

SMALL = "problem=digits_mlp problem.dtype=float64 budget.epochs=0.1 budget.observations=2 tracking=none"
DEEP = "problem.hidden_sizes=[8,8,8]"
KERNELS_ONLY = {"coordinate_descent", "dual_coordinate_descent"}
THROUGH_HOST = {"ad_psgd", "elastic_averaging", "fedbuff", "federated", "hyperparameter_search", "parameter_server"}
THROUGH_HOST |= {"async_diloco"}
# Which update a read sees cannot be replayed. So gradients are of all samples and locked, or there is one worker.
SHARED = "problem=least_squares problem.samples=8 problem.features=4 budget.epochs=4 budget.observations=1"
SETTINGS = {
    "hogwild": f"{SHARED} algorithm.batch_size=8 algorithm.locking=global_mutex",
    "svrg": f"{SHARED} algorithm.batch_size=8 algorithm.locking=global_mutex",
    "sgld": f"{SHARED} algorithm.batch_size=2 algorithm.sharing=replica_per_worker hardware.num_workers=1",
    "gossip": "hardware.num_workers=3",
    "parallel_3d": "algorithm.micro_batches=2 algorithm.mesh.tensor=1 algorithm.mesh.pipeline=2 hardware.num_workers=4",
    "primitives": "algorithm.sizes_bytes=[8] algorithm.repetitions=1",
    "pipedream": f"{DEEP} hardware.num_workers=3",
}


@pytest.fixture(params=["pretended", pytest.param("real", marks=pytest.mark.gpu)])
def num_gpus(request, monkeypatch):
    if request.param == "real":
        return torch.cuda.device_count()
    pretend(monkeypatch.setattr)
    return COUNT


def executed(words, replay=()):
    chosen = setup(*words.split())
    done = chosen.machine.execute(replace(make_program(chosen), replay=replay), lambda samples: None)
    assert done.failure is None, getattr(done.failure, "details", "")
    return done


def snapshots(done):
    return {(each.milestone, each.member): each.parameters for each in done.observations}


@pytest.mark.slow(except_for=["pretended-sgld", "pretended-svrg"])
@pytest.mark.parametrize("algorithm", sorted(set(options("algorithm")) - KERNELS_ONLY))
def test_every_family_computes_the_same_values_on_gpus_as_on_cpus(algorithm, num_gpus, tmp_path):
    """The CPUs replay the timing of the GPUs. The tolerance allows for float64 sums in another order."""
    words = f"{SMALL} algorithm={algorithm} hardware.num_workers=2 {SETTINGS.get(algorithm, '')}"
    if (needed := setup(*words.split(), "hardware=cpu").num_workers) > num_gpus:
        pytest.skip(f"needs {needed} GPUs")
    on_gpus = executed(f"{words} hardware=gpus")
    on_cpus = executed(f"{words} hardware=cpu", () if SHARED in words else on_gpus.interleavings)
    torch.testing.assert_close(snapshots(on_gpus), snapshots(on_cpus), rtol=1e-10, atol=1e-10)
    sent_bytes = sum(each.sent_bytes for each in on_cpus.workers)
    assert sum(each.sent_bytes for each in on_gpus.workers) == sent_bytes
    assert on_gpus.metrics.get("comm/host_bytes_total") == (sent_bytes if algorithm in THROUGH_HOST else None)
    on_gpus.timeline(tmp_path / "timeline.json")


@pytest.mark.slow
@pytest.mark.parametrize(
    "composed",
    [
        "streaming_diloco algorithm/inner=fsdp hardware.num_workers=4 algorithm.period=2",
        pytest.param("gossip algorithm/inner=all_reduce hardware.num_workers=4", marks=pytest.mark.slow),
        pytest.param("async_diloco algorithm/inner=fsdp hardware.num_workers=2", marks=pytest.mark.slow),
        pytest.param(
            "gossip algorithm/inner=parallel_3d algorithm.inner.mesh.pipeline=2 hardware.num_workers=4",
            marks=pytest.mark.slow,
        ),
    ],
)
def test_replicas_of_several_gpus_train_as_simulated_ones(composed, num_gpus):
    if num_gpus < 4:
        pytest.skip("needs 4 GPUs")
    on_gpus, simulated = (
        executed(f"{SMALL} algorithm={composed} hardware={each}") for each in ("gpus", "sim_ethernet")
    )
    torch.testing.assert_close(snapshots(on_gpus), snapshots(simulated), rtol=1e-10, atol=1e-10)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(
    "algorithm",
    [
        f"pipedream {DEEP} hardware.num_workers=3",
        "gossip algorithm/inner=parallel_3d algorithm.inner.mesh.pipeline=2 hardware.num_workers=4",
    ],
    ids=["three stages", "several groups"],
)
def test_the_nccl_of_torch_2_16_gets_the_workers_gpu_and_a_communicator_for_each_pair(algorithm, tmp_path):
    """The stand-in refuses a backend without a device, and single messages on the communicator of a larger group."""
    words = f"{SMALL} algorithm={algorithm} baseline=none".replace("tracking=none", "tracking=files").split()
    script, folder = ROOT / "tests/support/pretended_gpus.py", tmp_path / "gpus"
    variables = {"PRETENDED_NCCL2": "1", "PYTHONPATH": f"{ROOT}:{ROOT / 'tests/support'}"}
    done = python(script, *words, "hardware=gpus", f"hydra.run.dir={folder}", cwd=tmp_path, **variables)
    assert done.returncode == 0, done.stderr
    assert command(*words, "hardware=sim_ethernet", f"hydra.run.dir={tmp_path / 'twin'}").returncode == 0
    on_gpus, simulated = (json.loads((tmp_path / name / "summary.json").read_text()) for name in ("gpus", "twin"))
    assert on_gpus["train/loss"] == pytest.approx(simulated["train/loss"], rel=1e-10)


@pytest.mark.slow
@pytest.mark.parametrize(("dtype", "tolerance"), [("float64", 1e-10), ("float32", 1e-5), ("bfloat16", 0.03)])
def test_each_kernel_of_ring_attention_trains_as_one_cpu_does(dtype, tolerance, num_gpus):
    """Each dtype has a kernel of its own. The tolerance, a fraction of the update, allows for its rounding."""
    if num_gpus < 2:
        pytest.skip("needs 2 GPUs")
    sizes = "layers=1 width=32 hidden=8 heads=4 key_value_heads=2 context=16 vocabulary=8 samples=2 fake=false"
    words = " ".join(["problem=transformer_8b", *(f"problem.{each}" for each in (*sizes.split(), f"dtype={dtype}"))])
    words += " algorithm=parallel_3d algorithm.batch_size=2 algorithm.learning_rate=10 budget.epochs=1 tracking=none"
    found, expected = (
        executed(f"{words} {each}").observations[-1].parameters.double()
        for each in (
            "hardware=gpus hardware.num_workers=2 algorithm.mesh.context=2",
            "hardware=sim_cpu hardware.num_workers=1",
        )
    )
    first = setup(*words.split(), "hardware.num_workers=1").problem.build_model(torch.device("cpu"), 0).parameters()
    assert (found - expected).norm() < tolerance * (expected - torch.nn.utils.parameters_to_vector(first)).norm()


@pytest.mark.slow
@pytest.mark.parametrize(("algorithm", "workers"), [("hogwild", 2), ("parameter_server", 1)])
def test_ranks_of_torchrun_train_on_gpus(algorithm, workers, num_gpus, request, tmp_path):
    if num_gpus < 2:
        pytest.skip("needs 2 GPUs")
    script = ROOT / ("run.py" if request.node.get_closest_marker("gpu") else "tests/support/pretended_gpus.py")
    words = f"problem.dtype=float64 algorithm={algorithm} {SETTINGS.get(algorithm, SHARED)}"
    more = "hardware=torchrun", "hardware.backend=nccl", "baseline=none", "tracking=files", f"runs_dir={tmp_path}"
    torchrun = "torch.distributed.run", "--standalone", "--nproc-per-node=2"
    done = module(*torchrun, script, *words.split(), *more, PYTHONPATH=str(ROOT))
    assert done.returncode == 0, done.stderr
    assert ("passed through the host" in done.stdout) == (algorithm in THROUGH_HOST)
    words += f" hardware=cpu hardware.num_workers={workers}"
    problem = setup(*words.split()).problem
    flatten_(model := problem.build_model(torch.device("cpu"), 0), executed(words).observations[-1].parameters)
    summary = json.loads(next(tmp_path.rglob("summary.json")).read_text())
    assert summary["train/loss"] == pytest.approx(problem.loss(model, torch.arange(8)).item(), rel=1e-10)


@pytest.mark.slow(except_for=["pretended-all_reduce"])
@pytest.mark.parametrize("algorithm", ["all_reduce", "fsdp", "pipeline algorithm.micro_batches=2"])
def test_tied_frozen_and_unused_parameters_train_as_in_plain_pytorch(algorithm, num_gpus):
    if num_gpus < 2:
        pytest.skip("needs 2 GPUs")
    problem, words = problem_of(EVERYTHING), f"algorithm={algorithm} hardware=gpus".split()
    found = by_twinclock(problem, *words, *ADAMW, replicas=1 if "pipeline" in algorithm else 2)
    assert_equal(found, by_pytorch(problem, "adamw"))
