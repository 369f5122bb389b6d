"""No step of a synchronous algorithm makes the host wait for its GPU; and torch's switches are settings."""

from dataclasses import dataclass
from functools import partial

import own_losses
import pytest
import torch
from composed import execution, setup
from counted_syncs import count_syncs, syncs_of
from own_datasets import custom
from own_models import Architecture, Own, executed, problem_of
from pretended_gpus import pretend

from harness.records.manifest import RunInfo
from harness.runner.program.making import make_program

pytestmark = pytest.mark.linux("simulated CUDA devices")

SMALL = "hardware.num_workers=2 budget.steps=6 budget.observations=1 tracking=none problem.dtype=float64"
CLIPPED = "algorithm/optimizer=adamw algorithm.max_grad_norm=1"
CASES = [
    ("Padded", f"ddp algorithm.accumulate=2 {CLIPPED} loader.num_workers=2"),
    ("Padded", "all_reduce"),
    ("Padded", "pipeline algorithm.micro_batches=3"),
    ("Augmented", f"fsdp {CLIPPED}"),
    ("Augmented", f"pipeline algorithm.micro_batches=3 {CLIPPED} loader.num_workers=1"),
    *(("Augmented", name) for name in ("ddp", "zero1", "zero1_plain", "fsdp_plain", "sgd", "pipedream", "gossip")),
    *(("Augmented", name) for name in ("choco_sgd", "stochastic_gradient_push", "diloco algorithm.period=2", "demo")),
    ("Flowing", "all_reduce"),
    ("", "ensemble problem=cnn budget.steps=null budget.epochs=0.2"),
    ("", "tensor_parallel problem=transformer"),
    ("", "ddp problem=cnn loader.num_workers=1"),
]


def done(words):
    chosen = setup(*words)
    found = chosen.machine.execute(make_program(chosen), lambda samples: None)
    assert found.failure is None, (found.failure, getattr(found.failure, "details", ""))
    return found


@pytest.mark.parametrize(
    ("dataset", "case"),
    [pytest.param(*each, marks=() if each is CASES[0] else pytest.mark.slow) for each in CASES],
)
def test_a_step_never_waits_for_the_gpu_and_trains_as_on_cpus(dataset, case, monkeypatch):
    count_syncs(monkeypatch.setattr)
    words = [*(custom(dataset, dropout=0) if dataset else ()), *SMALL.split(), *f"algorithm={case}".split()]
    on_gpus, on_cpus = done([*words, "hardware=gpus"]), done([*words, "hardware=sim_ethernet", "loader.num_workers=0"])
    assert not syncs_of(on_gpus)
    found, expected = ({each.member: each.parameters for each in run.observations} for run in (on_gpus, on_cpus))
    torch.testing.assert_close(found, expected, rtol=0, atol=1e-10)


@pytest.mark.slow
def test_a_copy_from_unpinned_memory_is_counted_as_a_synchronization(monkeypatch):
    count_syncs(monkeypatch.setattr)
    found = done([*custom("Plain"), *SMALL.split(), "algorithm=ddp", "hardware=gpus", "loader.pin_memory=false"])
    assert sum(syncs_of(found).values()) == 2 * 3 * 2  # workers, steps, tensors


@dataclass(frozen=True)
class Weighted(Own):
    """Some labels are ignored, all of them in one micro-batch, and classes have weights."""

    def gather(self, samples):
        inputs, labels = super().gather(samples)
        return inputs, labels.masked_fill((samples < 3) | (samples % 5 == 0), -100)

    def objective(self, outputs, labels):
        return torch.nn.functional.cross_entropy(outputs, labels, own_losses.WEIGHTS.to(outputs.device))


@pytest.mark.slow
@pytest.mark.parametrize("accumulate", [1, 2])
def test_label_counts_on_the_gpu_weight_the_loss_as_counts_on_the_cpu_do(accumulate, monkeypatch):
    pretend(monkeypatch.setattr)
    run = partial(
        executed, problem_of(Architecture(), kind=Weighted), "algorithm=ddp", f"algorithm.accumulate={accumulate}"
    )
    torch.testing.assert_close(run("hardware=gpus")[1][0].state_dict(), run()[1][0].state_dict(), rtol=0, atol=1e-10)


@pytest.mark.slow
def test_ignored_labels_that_were_not_counted_end_a_run_on_gpus_too(monkeypatch):
    pretend(monkeypatch.setattr)
    chosen = setup(*custom("PaddedOnGpus"), *SMALL.split(), "algorithm=ddp", "hardware=gpus")
    assert "set problem.counting=always" in str(
        chosen.machine.execute(make_program(chosen), lambda samples: None).failure
    )


@dataclass(frozen=True)
class Switched(Own):
    def objective(self, outputs, labels):
        switches = (
            torch.backends.cuda.matmul.allow_tf32,
            torch.backends.cudnn.allow_tf32,
            torch.backends.cudnn.benchmark,
        )
        assert all(switches) or not outputs.is_cuda
        return super().objective(outputs, labels)


@pytest.mark.slow
def test_real_gpus_get_the_tf32_and_cudnn_benchmark_switches(monkeypatch):
    pretend(monkeypatch.setattr)
    words = "algorithm=ddp", "hardware=gpus", "hardware.tf32=true", "hardware.cudnn_benchmark=true"
    assert executed(problem_of(Architecture(), kind=Switched), *words)[0].failure is None


def test_simulated_gpus_compute_at_the_rate_of_tf32():
    words = ["algorithm=all_reduce", "hardware=sim_dgx", "hardware.num_workers=1", "problem=transformer_8b"]
    words += ["problem.dtype=float32", "problem.layers=1"]
    plain, switched, named = (
        execution(*words, each).metrics
        for each in ("hardware.tf32=null", "hardware.tf32=true", "hardware.compute.matmul_precision=tf32")
    )
    assert switched["predicted/step_s"] < plain["predicted/step_s"] / 2
    assert [switched[key] for key in ("predicted/step_s", "predicted/mfu")] == pytest.approx(
        [named[key] for key in ("predicted/step_s", "predicted/mfu")]
    )
    assert (torch.backends.cuda.matmul.allow_tf32, torch.backends.cudnn.allow_tf32) == (False, True)


@pytest.mark.parametrize(
    ("kind", "hardware", "has_charts"),
    [
        ("real", {"_target_": "hardware.real.gpus.Gpus", "backend": "gloo"}, True),
        ("real", {"backend": "nccl"}, True),
        ("real", {"backend": "gloo"}, False),
        ("simulated", {}, False),
    ],
)
def test_wandb_records_system_metrics_only_on_real_gpus(kind, hardware, has_charts):
    from harness.records.tracking.wandb_content import is_on_gpus

    info = RunInfo("id", "name", kind, "wall", 1, 0, "pair", "problem", None, [], {"hardware": hardware})
    assert is_on_gpus(info) == has_charts
