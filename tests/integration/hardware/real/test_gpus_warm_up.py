"""Workers on GPUs prepare what their algorithm will use before the clock starts, and nothing that it will not use."""

from dataclasses import dataclass, field, replace

import pytest
import torch
from composed import execution, options, unchecked
from first_uses import watch_first_uses

from algorithms.parts.compression.compressor import Uncompressed
from algorithms.parts.step.warm_up import _lay_out, list_warm_ups, warm_up_parts

RUN = "problem=digits_mlp budget.steps=3 budget.observations=1 tracking=none algorithm.learning_rate=0.01"
WITHOUT_KERNEL = {"copy", "to_copy", "empty_like"}  # allocations, and the copies to the host of the pretended NCCL
CPU = torch.device("cpu")


def run_watched(words, monkeypatch):
    watch_first_uses(monkeypatch.setattr)
    done = execution(*f"{RUN} hardware=gpus hardware.num_workers=2 algorithm={words}".split())
    assert done.failure is None, done.failure
    return done.metrics


@pytest.mark.slow
@pytest.mark.linux("simulated CUDA devices")
@pytest.mark.parametrize(
    "words",
    [
        "all_reduce algorithm/optimizer=adamw algorithm/compression=power_sgd algorithm.max_grad_norm=1",
        "diloco algorithm.period=2 algorithm/optimizer=muon algorithm/compression=top_k",
        "fsdp algorithm/optimizer=adamw",
    ],
)
def test_no_operator_runs_first_on_the_clock_and_memory_is_ready(words, monkeypatch):
    metrics = run_watched(words, monkeypatch)
    assert set(metrics["cold/0"]) <= WITHOUT_KERNEL
    assert metrics["cached_bytes/0"] > 0


@pytest.mark.slow
@pytest.mark.linux("simulated CUDA devices")
@pytest.mark.parametrize(
    ("words", "communicators"), [("gossip hardware.num_workers=3", 1), ("pipedream", 1), ("pipeline", 2)]
)
def test_only_single_messages_get_a_communicator_for_their_pair(words, communicators, monkeypatch):
    assert run_watched(words, monkeypatch)["communicators/0"] == communicators


@pytest.mark.slow
@pytest.mark.parametrize("device", ["cpu", pytest.param("cuda", marks=pytest.mark.gpu)])
def test_every_built_in_part_can_be_warmed_up(device):
    """A run would hide the error, and leave the part cold."""
    choices = [f"all_reduce algorithm/optimizer={name}" for name in options("algorithm/optimizer")]
    choices += [f"all_reduce algorithm/compression={name}" for name in options("algorithm/compression")]
    for words in [*choices, "fsdp"]:
        chosen = unchecked(*f"{RUN} hardware=sim_dgx algorithm={words}".split())
        layout = _lay_out(chosen.problem)
        for warm_up in list_warm_ups(chosen.algorithm, layout, torch.bfloat16):
            warm_up(torch.randn(layout[-1].stop, device=device))


@dataclass(frozen=True)
class Remembering(Uncompressed):
    seen: list = field(default_factory=list)

    def encode(self, vector, generator):
        self.seen.append(torch.rand(1))
        raise ValueError("only training may report this")


def test_a_warm_up_changes_no_users_part_and_no_random_state():
    chosen = unchecked(*f"{RUN} hardware=sim_dgx algorithm=all_reduce".split())
    algorithm = replace(chosen.algorithm, compression=Remembering())
    before = torch.get_rng_state()
    warm_up_parts(algorithm, chosen.problem, CPU, "float32")
    assert not algorithm.compression.seen
    assert torch.equal(torch.get_rng_state(), before)
