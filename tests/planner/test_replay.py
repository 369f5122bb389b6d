"""Replay of equal work gives the times and the memory of the full simulation."""

import random
from dataclasses import dataclass, fields, replace
from functools import partial

import pytest
import torch
import torch.distributed as dist
from predicting import setup_of
from torch import nn

from hardware.simulated.prediction.replay import links
from hardware.simulated.prediction.replay.links import ReservedLinks
from harness.problems.built_in.llama import Llama
from harness.runner.program.making import make_program

FOUR = "algorithm.batch_size=4"
MESH = ("algorithm=parallel_3d", FOUR, "algorithm.micro_batches=4", "algorithm/optimizer=adamw")
TENSOR = (*MESH, "algorithm.mesh.tensor=2", "algorithm.sequence_parallel=true")
STAGES = (*TENSOR, "algorithm.mesh.pipeline=2", "hardware.num_workers=16")
ACCUMULATING = (FOUR, "algorithm.accumulate=4")
FUSED = "hardware.compute.fused=true"
WIDE = ("problem.width=4096", "problem.hidden=8192", "problem.context=4096")  # the device is slower than its host
CASES = {
    "three dimensions": (*STAGES, *WIDE, "algorithm.shard_data=true", "algorithm.checkpointing=true", FUSED),
    "megatron": (*STAGES, *WIDE, "algorithm=megatron"),
    "nanotron": (*STAGES, *WIDE, "algorithm=nanotron"),
    "overlap": (*TENSOR, *WIDE, "algorithm=megatron", "algorithm.tensor_overlap=all", "algorithm.checkpointing=true"),
    "float8 kept": (*STAGES, *WIDE, "algorithm=megatron", "algorithm.float8=blockwise"),
    "float8 gathered": (
        *TENSOR,
        *WIDE,
        "algorithm=torchtitan",
        "algorithm.float8=true",
        "algorithm.tensor_overlap=all",
    ),
    "torchtitan": (*TENSOR, *WIDE, "algorithm=torchtitan"),
    "torchtitan with stages": (*STAGES, *WIDE, "algorithm=torchtitan"),
    "the host is slower": STAGES,
    "tensor": (*TENSOR, *WIDE),
    "fsdp": ("algorithm=fsdp", *ACCUMULATING, *WIDE, "algorithm.reduce_dtype=float32"),
    "ddp": ("algorithm=ddp", *ACCUMULATING, *WIDE),
    "autocast": ("algorithm=all_reduce", *ACCUMULATING, "problem.dtype=float32", "algorithm.autocast=bfloat16"),
    "gpipe": (*STAGES, *WIDE, "algorithm/pipeline_schedule=gpipe", "algorithm.accumulate=2", "algorithm.batch_size=8"),
    "interleaved": (*STAGES, *WIDE, "algorithm/pipeline_schedule=interleaved", "algorithm.shard_data=true", FUSED),
    "zero bubble": (*STAGES, *WIDE, "algorithm/pipeline_schedule=zero_bubble"),
    "stages on one host": (*STAGES, *WIDE, "hardware.num_workers=8"),
    "unequal micro-batches": (*TENSOR, "algorithm.batch_size=14", "algorithm.micro_batches=6"),
    "every rank": (*STAGES, *WIDE, "hardware.num_workers=4", "hardware.collapse=none", "hardware.stragglers={1: 1.5}"),
}


def results(setup, replays):
    machine = replace(setup.machine, replay_equal_work=replays)
    anew = replace(setup, problem=replace(setup.problem))  # a problem keeps the first sample that a run has read
    execution = machine.execute(make_program(anew), lambda samples: None)
    assert execution.failure is None, vars(execution.failure)
    found = {key: value for key, value in execution.metrics.items() if key not in ("sim/events_per_s", "sim/slowdown")}
    for report in execution.workers:
        found |= {f"{report.rank}.{each.name}": getattr(report, each.name) for each in fields(report)}
    return found | {f"{name}.bytes": link["wire_bytes"] for name, link in execution.facts.get("links", {}).items()}


def replayed(setup, with_steps=False):
    """Compare both ways, and return the numbers of passes and blocks (and steps) that were replayed."""
    short, full = results(setup, True), results(setup, False)
    counts = tuple(short.pop(f"sim/replayed_{kind}") for kind in ("passes", "blocks", "steps"))
    assert not any([full.pop(f"sim/replayed_{kind}") for kind in ("passes", "blocks", "steps")])
    assert short["predicted/peak_memory_bytes_max"] == full["predicted/peak_memory_bytes_max"]
    close = partial(pytest.approx, rel=1e-9, abs=1e-12)  # the same seconds are summed in another order
    assert short == {key: close(value) if isinstance(value, float) else value for key, value in full.items()}
    return counts if with_steps else counts[:2]


@pytest.mark.slow(except_for=["autocast"])
@pytest.mark.parametrize("case", ["three dimensions", *(name for name in [*CASES][1:])])
def test_replay_gives_the_times_and_memory_of_the_full_simulation(case):
    passes, blocks = replayed(setup_of(*CASES[case]))
    assert passes > 0
    assert blocks > 0 or case in ("ddp", "zero bubble")


@pytest.mark.slow
@pytest.mark.parametrize("stages", [1, 2])
def test_a_long_run_reserves_links_between_hosts_at_a_small_error(monkeypatch, stages):
    mesh = "algorithm.mesh.context=4", f"algorithm.mesh.pipeline={stages}", f"hardware.num_workers={8 * stages}"
    setup = setup_of(*TENSOR, *WIDE, *mesh, "hardware.network.devices_per_host=4")
    full, reserved, reserve = results(setup, False), set(), ReservedLinks.reserve
    monkeypatch.setattr(links, "LONG_RUN", 0)
    monkeypatch.setattr(ReservedLinks, "reserve", lambda *given: reserved.update(given[2]) or reserve(*given))
    step_s = results(setup, True)["predicted/step_s"]
    assert {each.is_inside for each in reserved} == {False, True}
    # Without a pipeline's messages nothing else uses the links. With them, 2% is what replay tolerates.
    assert step_s == pytest.approx(full["predicted/step_s"], rel=1e-9 if stages == 1 else 0.02)


SITES = ("hardware=sim_sites", "hardware.network.devices_per_host=4", "hardware.network.site_bandwidth_bytes_per_s=5e9")
OUTER = (*SITES, *WIDE, "algorithm.period=4", "algorithm.inner.num_workers=4")
PIPELINED = ("algorithm/inner=parallel_3d", FOUR, "algorithm.inner.micro_batches=4", "algorithm.inner.mesh.pipeline=2")
PERIODIC = {
    "averages in flight": ("algorithm=streaming_diloco", "algorithm/inner=fsdp", *OUTER),
    "averages that queue": ("algorithm=streaming_diloco", "algorithm/inner=fsdp", *OUTER, "algorithm.delay=3"),
    "accumulation": ("algorithm=diloco", "algorithm/inner=all_reduce", *OUTER, *ACCUMULATING, FUSED),
    "stages": ("algorithm=diloco", *PIPELINED, *OUTER, "algorithm.inner.mesh.tensor=2"),
    "sharded stages": ("algorithm=streaming_diloco", *PIPELINED, *OUTER, "algorithm.inner.shard_data=true"),
    "a straggler": ("algorithm=diloco", "algorithm.period=4", "hardware.num_workers=2", "hardware.stragglers={1: 1.5}"),
    "clients": ("algorithm=federated", "algorithm.participation=0.01", "problem.samples=100", "hardware.num_workers=2"),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "case", ["averages in flight", *(pytest.param(name, marks=pytest.mark.slow) for name in [*PERIODIC][1:])]
)
def test_replayed_steps_give_the_times_and_memory_of_the_full_simulation(case):
    _, _, steps = replayed(setup_of(*PERIODIC[case]), with_steps=True)
    assert steps > 0


def test_the_run_is_repeated_if_a_collective_was_not_alone(monkeypatch):
    reserved = []
    reserve = ReservedLinks.reserve

    def too_long(links, rank, counts, begin_s, end_s):
        reserved.append(links)
        reserve(links, rank, counts, begin_s, end_s + 1e3)

    monkeypatch.setattr(ReservedLinks, "reserve", too_long)
    assert replayed(setup_of(*TENSOR, "problem.layers=1"))[0] > 0
    assert reserved and not reserved[0].were_alone()


@pytest.mark.slow(except_for=["tensor-False"])
@pytest.mark.parametrize(("axis", "starts_again"), [("tensor", False), ("context", True)])
def test_solving_one_rank_of_a_host_for_all_changes_no_time(monkeypatch, axis, starts_again):
    """FSDP's rings treat the ranks of a host equally. A ring of messages through two hosts does not."""
    mesh = f"algorithm.mesh.{axis}={2 if axis == 'tensor' else 8}", "hardware.network.devices_per_host=4"
    setup = setup_of("algorithm=torchtitan", "problem.layers=1", "hardware.num_workers=16", *WIDE, *mesh)
    rotated, rotate = [], ReservedLinks.rotate
    monkeypatch.setattr(ReservedLinks, "rotate", lambda links: None)
    plain_s = results(setup, True)["predicted/step_s"]
    monkeypatch.setattr(ReservedLinks, "rotate", lambda links: rotated.append(links) or rotate(links))
    assert results(setup, True)["predicted/step_s"] == pytest.approx(plain_s, rel=1e-9)  # sums in another order
    assert [each.cannot_rotate for each in rotated] == [starts_again]


class Plain(nn.Module):
    def __init__(self, number):
        super().__init__()
        self.linear = nn.Linear(256, 256)

    def forward(self, x):
        return self.linear(x).relu()  # keeps its output for the backward pass


class ByPosition(Plain):
    def __init__(self, number):
        super().__init__(number)
        self.layer_idx = number

    def forward(self, x):
        return super().forward(x.exp() if self.layer_idx % 2 else x)


class BySetting(Plain):
    def __init__(self, number):
        super().__init__(number)
        self.times = number

    def forward(self, x):
        for _ in range(self.times):
            x = x.sin()
        return super().forward(x)


class Skipping(Plain):
    def forward(self, x):
        return super().forward(x.sin() if random.random() < 0.5 else x)


class Keeping(Plain):
    def forward(self, x):
        self.last = x.detach().sin()
        return super().forward(x)


@dataclass(frozen=True)
class Own(Llama):
    block: type = Plain
    shared: bool = False

    def build_model(self, device, seed):
        with torch.device(device):
            blocks = [self.block(number) for number in range(3)]
            return nn.Sequential(nn.Embedding(512, 256), *blocks, *blocks[: self.shared], nn.Linear(256, 512))


@pytest.mark.slow(except_for=["ByPosition", "BySetting", "Skipping", "Keeping"])
@pytest.mark.parametrize("block", [ByPosition, BySetting, Skipping, Keeping, Plain])
def test_blocks_that_only_look_equal_are_not_taken_for_each_other(block):
    shared = block is Plain  # its first block is called twice
    setup = setup_of("algorithm=all_reduce", *ACCUMULATING, "problem.dtype=float32")
    problem = Own(
        **{each.name: getattr(setup.problem, each.name) for each in fields(Llama)}, block=block, shared=shared
    )
    passes, _ = replayed(replace(setup, problem=problem))
    assert passes == 0 if block is Skipping else passes > 0 or block is Keeping


class Scattering(Plain):
    def forward(self, x):
        if dist.is_initialized():  # dry runs have no process group
            parts = [x.new_empty(2**26 if rank == 0 else 8) for rank in range(dist.get_world_size())]
            dist.reduce_scatter(torch.empty_like(parts[dist.get_rank()]), parts)
        return super().forward(x)


@pytest.mark.slow
def test_a_reduce_scatter_of_unequal_parts_is_timed_as_such_and_frees_its_tensors():
    four_ranks = "hardware.num_workers=4", "hardware.collapse=none"
    setup = setup_of("algorithm=all_reduce", *ACCUMULATING, "problem.dtype=float32", *four_ranks)
    settings = {field.name: getattr(setup.problem, field.name) for field in fields(Llama)}
    setup = replace(setup, problem=Own(**settings, block=Scattering))
    passes, _ = replayed(setup)
    assert passes == 0
    # One call has the large part twice, as an input and as the output. The model takes a few megabytes.
    assert results(setup, False)["predicted/peak_memory_bytes_max"] < 3 * 2**26 * 4


def test_progress_moves_within_a_step(monkeypatch):
    monkeypatch.setattr("hardware.simulated.engine.engine.LOOK_S", 1e-3)
    setup, seen = setup_of(*TENSOR, "problem.layers=1"), []
    setup.machine.execute(program := make_program(setup), seen.append)
    assert seen == sorted(seen) and seen[-1] == program.budget_samples
    assert any(samples % 16 for samples in seen)  # four replicas take four samples each in a step
