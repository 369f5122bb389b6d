"""With `hardware.values_on=cuda` a simulation has its tensors on a GPU, and the times and weights of the CPU's run."""

import json
import re
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import numpy as np
import pretended_gpus
import pytest
import simulating_on_gpu
import torch
from safetensors.torch import load_file

from hardware.real.workers.fork_server import start_fork_server
from harness.errors import UserError

ON_CPU = "hardware.values_on=1"
ON_GPU = "hardware.values_on=cuda"
OWN = (
    "problem=custom +problem.model._target_=layers_of_gpus.model +problem.dataset._target_=layers_of_gpus.sequences "
    "+problem.loss._target_=torch.nn.CrossEntropyLoss problem.minibatch_size=8 algorithm.learning_rate=0.01 "
    "hardware.num_workers=2"
)
ATTENTION = f"{OWN} +problem.model.layer=Attention problem.dtype=float64"
KINDS = ["pretended", pytest.param("real", marks=pytest.mark.gpu)]
FAMILIES = [
    *("all_reduce", "ddp", "local_sgd", "diloco", "gossip", "ad_psgd", "parameter_server", "async_diloco", "zero1"),
    *("federated algorithm.num_clients=4", "all_reduce algorithm/compression=power_sgd", "fsdp", "pipeline"),
]


@pytest.fixture(scope="module", params=KINDS)
def call(request):
    """Return a function that calls one of `simulating_on_gpu` in a process with a GPU."""
    with ProcessPoolExecutor(1, start_fork_server([])) as pool:
        pool.submit(simulating_on_gpu.open_gpu, request.param == "pretended").result()
        yield lambda function, argument: pool.submit(function, argument).result()


def train_on_both(call, words):
    """Return the runs on the CPU and on the GPU, once their times are seen to agree as the manual promises."""
    on_cpu = call(simulating_on_gpu.train, words)
    on_gpu = call(simulating_on_gpu.train, f"{words} {ON_GPU}")
    assert on_cpu.gpu_bytes == 0 < on_gpu.gpu_bytes
    assert on_gpu.run_s == pytest.approx(on_cpu.run_s, rel=0.02)
    assert on_gpu.sent_bytes == on_cpu.sent_bytes
    return on_cpu, on_gpu


@pytest.mark.slow(except_for=["pretended-ddp"])
@pytest.mark.parametrize("algorithm", FAMILIES)
def test_every_family_has_the_times_and_the_weights_of_the_cpu(call, algorithm):
    """The tolerance allows for float64 sums in another order, which Adam's division magnifies."""
    on_cpu, on_gpu = train_on_both(call, f"{ATTENTION} algorithm={algorithm} hardware=sim_dgx budget.epochs=1")
    np.testing.assert_allclose(on_gpu.weights, on_cpu.weights, rtol=0, atol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize("hardware", ["sim_dgx", "sim_ethernet"])
@pytest.mark.parametrize(
    "model",
    [
        "Convolution +problem.model.dropout=0.2 algorithm/optimizer=adamw",
        "Attention +problem.model.dropout=0.2",
        "Attention +problem.dataset.is_padded=true",
        "Recomputed +problem.model.dropout=0.2",
        "Encoder",
        "Lstm problem.dtype=float64",  # in float32 a CPU is also charged for the workspace of oneDNN, about 3%
        "MixedLstm",
        "CellLoop",
    ],
)
def test_layers_with_other_operators_on_cuda_cost_the_same(call, model, hardware):
    train_on_both(call, f"{OWN} +problem.model.layer={model} algorithm=ddp hardware={hardware} budget.steps=4")


@pytest.mark.slow
@pytest.mark.parametrize("fused", ["true", "partial"])
def test_fused_kernels_cost_the_same(call, fused):
    words = f"{ATTENTION} +problem.model.dropout=0.2 algorithm=ddp hardware=sim_dgx hardware.compute.fused={fused}"
    train_on_both(call, f"{words} budget.steps=4")


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["cnn", "digits_mlp", "word2vec", "transformer problem.width=16 problem.context=8"])
def test_built_in_problems_bring_their_data_to_the_gpu(call, problem):
    words = f"problem={problem} problem.dtype=float64 algorithm=all_reduce hardware=sim_dgx hardware.num_workers=2"
    on_cpu, on_gpu = train_on_both(call, f"{words} budget.steps=3")
    np.testing.assert_allclose(on_gpu.weights, on_cpu.weights, rtol=0, atol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (f"{ATTENTION} algorithm=hogwild hardware=sim_dgx", "share a model in the host's memory"),
        ("problem=logistic_regression algorithm=all_reduce hardware=sim_ethernet", "runs a native kernel"),
    ],
    ids=["shared model", "native pass"],
)
def test_work_on_the_host_stays_there(call, words, reason):
    words += f" budget.steps=3 {ON_GPU}"
    assert any(reason in note for note in call(simulating_on_gpu.list_notes, words))
    assert call(simulating_on_gpu.train, words).gpu_bytes == 0


@pytest.mark.slow
def test_replicas_that_do_not_fit_are_refused_with_the_most_that_do(call):
    words = f"problem=digits_mlp problem.hidden_sizes=[2048,2048] algorithm=diloco hardware=sim_dgx {ON_GPU}"
    words += " algorithm.period=4 budget.steps=9 budget.observations=1 hardware.num_workers="
    call(simulating_on_gpu.limit_memory, 700_000_000)  # the model has 17 MB
    try:
        with pytest.raises(UserError, match=r"8 workers with a model of 0\.0174 GB do not fit") as refusal:
            call(simulating_on_gpu.train, f"{words}8")
        most = int(re.search(r"set hardware\.num_workers=(\d)", str(refusal.value))[1])
        assert call(simulating_on_gpu.train, f"{words}{most}").gpu_bytes > 300_000_000
        with pytest.raises(UserError, match=f"num_workers={most}, the most"):
            call(simulating_on_gpu.train, f"{words}{most + 1}")
    finally:
        call(simulating_on_gpu.limit_memory, None)


@pytest.mark.slow
def test_an_elementwise_rule_that_draws_on_the_gpu_is_refused(call):
    """Each worker would add other noise, and the replicas would drift apart."""
    words = f"{ATTENTION} algorithm=all_reduce algorithm.combining._target_=simulating_on_gpu.NoisyMean"
    with pytest.raises(AssertionError, match="is elementwise and draws random numbers"):
        call(simulating_on_gpu.train, f"{words} hardware=sim_dgx budget.steps=2 {ON_GPU}")


def run_command(kind, words, folder, place=ON_GPU):
    support = Path(pretended_gpus.__file__).parent
    script = pretended_gpus.__file__ if kind == "pretended" else support.parents[1] / "run.py"
    (folder / "layers_of_gpus.py").write_text((support / "layers_of_gpus.py").read_text())
    command = [sys.executable, script, *f"{words} {place} baseline=none tracking=files".split()]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_resumed_run_draws_the_dropout_of_an_unbroken_one(kind, tmp_path):
    """Each rank has its own state of the GPU's generator. The tolerance allows for atomic sums in attention."""
    words = f"{ATTENTION} +problem.model.dropout=0.3 algorithm=ddp hardware=sim_dgx checkpoint.every_epochs=1"
    words += " checkpoint.keep=1"
    run_command(kind, f"{words} budget.epochs=2 hydra.run.dir=whole", tmp_path)
    run_command(kind, f"{words} budget.epochs=1 hydra.run.dir=broken", tmp_path)
    run_command(kind, f"{words} budget.epochs=2 hydra.run.dir=broken resume=auto", tmp_path)
    whole, resumed = (load_file(tmp_path / name / "model.safetensors") for name in ("whole", "broken"))
    torch.testing.assert_close(resumed, whole, rtol=0, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_replicas_with_their_own_state_resume_with_another_values_on(kind, tmp_path):
    """The last resume is also that of an earlier release, whose tensors were on the CPU with any `values_on`."""
    words = f"{ATTENTION} algorithm=diloco algorithm.period=4 hardware=sim_dgx checkpoint.every_epochs=1"
    run_command(kind, f"{words} budget.epochs=3 hydra.run.dir=whole", tmp_path, ON_CPU)
    words += " checkpoint.keep=1 hydra.run.dir=broken resume=auto"
    run_command(kind, f"{words} budget.epochs=1", tmp_path)
    assert "resuming from epoch" in run_command(kind, f"{words} budget.epochs=2", tmp_path, ON_CPU)
    assert "own state on the CPU" in run_command(kind, f"{words} budget.epochs=3", tmp_path)
    whole, resumed = (load_file(tmp_path / name / "model.safetensors") for name in ("whole", "broken"))
    torch.testing.assert_close(resumed, whole, rtol=0, atol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_the_jobs_of_a_sweep_share_a_training(kind, tmp_path):
    words = f"--multirun {ATTENTION} algorithm=ddp hardware=sim_ethernet,sim_ethernet_1g budget.epochs=1"
    words += " hydra.sweep.dir=sweep hydra.sweeper.train_once=true"
    assert "(trained by job 0)" in run_command(kind, words, tmp_path)
    fast, slow = (json.loads(file.read_text()) for file in sorted(tmp_path.glob("sweep/[01]*/summary.json")))
    assert fast["train/loss"] == slow["train/loss"]
    assert fast["time/run_s"] < slow["time/run_s"]
