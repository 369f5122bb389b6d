"""The order of a ring, its kernels, and what is predicted of it."""

from itertools import product

import pytest
import torch
from predicting import executed
from torch.nn.functional import scaled_dot_product_attention

from algorithms.parts.context import ring as ring_module
from algorithms.parts.context.attention import AttentionCall
from algorithms.parts.context.chunks import Chunks
from algorithms.parts.context.kernels import kernel_for
from algorithms.parts.context.ring import RingAttention


@pytest.mark.parametrize("size", [3, 4])
def test_every_ring_step_has_equal_work_and_keys_return_to_their_rank(size, monkeypatch):
    monkeypatch.setattr(ring_module, "permute", lambda tensor, targets, group: targets)
    rings = [RingAttention(None, Chunks(size, rank, True)) for rank in range(size)]
    own = [torch.tensor(ring.chunks.numbers()).view(1, 1, 2, 1) for ring in rings]  # a position is its chunk's number
    present, seen = own, []
    for step in range(size):
        for ring, query, key in zip(rings, own, present, strict=True):
            calls = [call for _, _, call in ring.calls(step, AttentionCall(query, key, key, is_causal=True))]
            assert len(calls) == (2 if step else 3)
            seen += [(int(call.query), int(call.key), call.is_causal) for call in calls]
        targets = rings[0].pass_on(None)
        present = [present[targets.index(rank)] for rank in range(size)]
    assert sorted(seen) == [(q, k, q == k) for q, k in product(range(2 * size), repeat=2) if k <= q]
    assert all(map(torch.equal, present, own, strict=True))


def test_ring_attention_uses_the_forward_dropout_mask_in_the_backward_pass():
    query, key, value = (torch.randn(2, heads, 6, 4, dtype=torch.float64, requires_grad=True) for heads in (4, 2, 2))
    call = AttentionCall(query, key, value, None, 0.25, True, 0.5)
    gradient = torch.randn(2, 4, 6, 4, dtype=torch.float64)
    output, sums, kept = (kernel := kernel_for(call)).forward(call)
    identity = torch.eye(6, dtype=torch.float64).expand(2, 2, 6, 6)
    weights = scaled_dot_product_attention(query, key, identity, is_causal=True, enable_gqa=True)
    expected = (weights * kept / 0.75) @ value.repeat_interleave(2, 1)
    torch.testing.assert_close(output, expected)
    found = kernel.backward(call, gradient, output, sums, kept)
    torch.testing.assert_close(found, torch.autograd.grad(expected, call[:3], gradient))


def predicted(context, *more):
    mesh = "algorithm=megatron", f"algorithm.mesh.context={context}", f"hardware.num_workers={context}"
    done = executed(*mesh, "algorithm.batch_size=1", "problem.samples=8", *more)[1]
    assert done.failure is None
    return done.metrics


ONE_HOST = "hardware.network.devices_per_host=4"
THREE_PASSES = "algorithm.batch_size=3", "algorithm.micro_batches=3", "hardware.network.devices_per_host=2"


@pytest.mark.slow
@pytest.mark.parametrize(
    "more",
    [
        ["algorithm.mesh.context=2", "algorithm.shard_data=true", ONE_HOST],
        pytest.param(["algorithm.checkpointing=true", "hardware.num_workers=8"], marks=pytest.mark.slow),
        pytest.param(["algorithm.mesh.tensor=2", "hardware.num_workers=8"], marks=pytest.mark.slow),
        pytest.param(["algorithm.context_attention=all_to_all", "algorithm.shard_data=true"], marks=pytest.mark.slow),
    ],
    ids=["one host", "four hosts", "tensor", "all_to_all"],
)
def test_collapse_and_replay_do_not_change_the_prediction(more):
    fast, whole = (
        predicted(4, *THREE_PASSES, *more, *each)
        for each in ([], ["hardware.collapse=none", "hardware.replay_equal_work=false"])
    )
    assert fast["predicted/simulated_ranks"] == 1 and fast["sim/replayed_blocks"] and fast["sim/replayed_passes"]
    for key in ("predicted/step_s", "predicted/peak_memory_bytes_max"):
        assert fast[key] == pytest.approx(whole[key], rel=1e-9)


@pytest.mark.slow
def test_context_parallelism_divides_step_time_and_activations_and_overlaps_the_ring():
    """Combining the results of chunks takes some more time, and the output needs no transposed copy."""
    long = "problem.context=131072", "problem.layers=8", "problem.width=2048", "problem.heads=16"
    one, ring, exchange = (
        predicted(1, *long),
        predicted(4, *long),
        predicted(4, *long, "algorithm.context_attention=all_to_all"),
    )
    assert 1 < 4 * ring["predicted/step_s"] / one["predicted/step_s"] < 1.1
    assert 0.85 < 4 * ring["predicted/memory/activations_bytes"] / one["predicted/memory/activations_bytes"] < 1.2
    assert ring["predicted/exposed_comm_frac"] < exchange["predicted/exposed_comm_frac"] / 2
