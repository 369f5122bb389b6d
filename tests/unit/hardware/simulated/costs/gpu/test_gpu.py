"""The prices of a GPU's kernels: by their shapes, as CUDA always fuses them, and with `hardware.compute.fused`."""

from contextlib import nullcontext
from dataclasses import replace
from functools import cache

import pytest
import torch
from composed import config
from torch.nn import functional
from torch.utils.checkpoint import checkpoint

from hardware.simulated.devices.device_memory import DeviceMemory
from harness.errors import UserError
from harness.problems.fake.tensors import FakeTensors
from harness.problems.tokens.losses import of_logits
from harness.settings.build import build

aten = torch.ops.aten
ROWS, WIDTH = 512, 256
UNIT = 2 * ROWS * WIDTH  # bytes of an activation


@cache
def h100():
    return build(config("hardware=sim_dgx").hardware.compute, "hardware.compute")


def meta(*shape):
    return torch.empty(shape, dtype=torch.bfloat16, device="meta")


def matmul_rate(m, k, n):
    return 2 * m * k * n / h100().operator_s(aten.mm.default, (meta(m, k), meta(k, n)), {}, meta(m, n))


def test_only_large_matmuls_reach_the_peak_rate_of_the_device():
    large = matmul_rate(2**15, 2**15, 2**15)
    assert 0.99 < large / h100().flops_per_s["bfloat16"] < 1
    assert matmul_rate(2**15, 512, 2**15) < 0.75 * large  # the fixed cost of a tile
    assert matmul_rate(1024, 2**15, 1024) < 0.75 * large  # 64 tiles for 132 multiprocessors
    assert matmul_rate(2**17, 2**15, 1025) < 0.9 * large  # a tile that is nearly empty


def test_a_matmul_is_as_fast_as_the_alignment_of_its_rows_allows():
    odd, even, of_4, of_8 = (matmul_rate(2**13, 2**12, 50304 - less) for less in (47, 46, 44, 40))
    assert of_8 > 1.5 * of_4 and (of_4 / odd, even / odd) == pytest.approx((4, 2), rel=0.06)  # less the cost of tiles
    assert matmul_rate(2**13, 2**12 + 1, 2**13) < 0.2 * of_8 < 0.25 * matmul_rate(2**13 + 1, 2**12, 2**13)
    left, right, result = meta(2**13, 50257).t(), meta(2**13, 2**12), meta(50257, 2**12)  # the gradient of a head
    rate = 2 * result.numel() * 2**13 / h100().operator_s(aten.mm.default, (left, right), {}, result)
    assert rate == pytest.approx(odd, rel=0.06)


def test_a_grouped_matmul_costs_as_much_as_the_equal_batched_matmul():
    rows, weights = meta(8 * 2048, 4096), meta(8, 4096, 1024)
    grouped = h100().operator_s(aten._grouped_mm.default, (rows, weights, meta(8)), {}, meta(8 * 2048, 1024))
    assert grouped == h100().operator_s(aten.bmm.default, (meta(8, 2048, 4096), weights), {}, meta(8, 2048, 1024))


def attention_rate(heads, length, compute=None):
    x, operator = meta(1, heads, length, 128), aten._scaled_dot_product_flash_attention.default
    return 2 * heads * length**2 * 128 / (compute or h100()).operator_s(operator, (x, x, x, 0.0, True), {}, x)


def with_attention(kernel):
    return replace(h100(), kernels=replace(h100().kernels, attention=kernel))


def test_attention_time_depends_on_sequence_length_heads_and_kernel():
    long = attention_rate(256, 2**15)
    assert max(attention_rate(4096, 1024), attention_rate(2, 4096)) < 0.7 * long
    assert attention_rate(256, 2**15, with_attention("flash")) < 0.7 * long
    with pytest.raises(UserError, match=r"kernels\.attention must be .*: flash, flash1, cudnn, unfused, got"):
        with_attention("fast")


def passes(forward, shapes, compute, fake=True):
    """Return the seconds of each kernel of both passes, the bytes that the forward pass leaves, and the gradients."""
    kernels, memory = [], DeviceMemory()
    with FakeTensors() if fake else nullcontext():
        torch.manual_seed(0)
        inputs = [torch.randn(shape, dtype=torch.bfloat16).requires_grad_() for shape in shapes]
        watched = compute and compute.watch(lambda _, run_s: kernels.append(run_s), int, bool, memory.seen)
        with watched or nullcontext():
            output = forward(*inputs)
            if watched:
                watched.end_kernel(output)
            left_bytes = memory.now_bytes
            gradients = torch.autograd.grad(output, inputs, output.detach())
    return [each for each in kernels if each], left_bytes, gradients


def dropped_attention(query, key):
    return functional.scaled_dot_product_attention(query, key, key + 0, dropout_p=0.1, is_causal=True, enable_gqa=True)


ALWAYS_FUSED = {
    "norm": (lambda x, weight: functional.rms_norm(x, [WIDTH], weight), [(ROWS, WIDTH), (WIDTH,)], 2),
    "dropout": (lambda x: functional.dropout(x, 0.1), [(ROWS, WIDTH)], 2),
    "recomputed": (lambda x: checkpoint(lambda y: functional.dropout(y.sin()), x, use_reentrant=False), [(ROWS,)], 0),
    "attention": (dropped_attention, [(1, 4, 64, 32), (1, 2, 64, 32)], 4),
}


@pytest.mark.parametrize("name", ALWAYS_FUSED)
def test_operators_that_cuda_fuses_are_charged_as_one_kernel_and_keep_their_values(name):
    forward, shapes, count = ALWAYS_FUSED[name]
    of_fakes, (of_values, _, gradients) = passes(forward, shapes, h100())[0], passes(forward, shapes, h100(), False)
    assert sum(of_values) == pytest.approx(sum(of_fakes), rel=0.01)  # statistics of rows are not counted with values
    assert len(of_values) == len(of_fakes) == (count or len(of_fakes))
    assert all(map(torch.equal, gradients, passes(forward, shapes, None, False)[2], strict=True))


def test_unfused_attention_has_the_same_values_and_keeps_its_scores():
    forward, shapes, _ = ALWAYS_FUSED["attention"]
    found, expected = (passes(forward, shapes, each, False)[2] for each in (with_attention("unfused"), None))
    torch.testing.assert_close(found, expected, rtol=0.03, atol=0.1)  # torch's formula computes in float32
    kept, fused = (passes(forward, shapes, each)[1] for each in (with_attention("unfused"), h100()))
    assert kept - fused >= 2 * 2 * 4 * 64 * 64  # the weights before and after dropout


def in_bytes(fused):
    """Return a GPU on which a kernel takes a second for each activation that it reads or writes."""
    free = dict.fromkeys(h100().flops_per_s, 1e30)
    given = {"flops_per_s": free, "peak_flops_per_s": {}, "kernels": None, "kernel_latency_s": 0.0}
    return replace(h100(), fused=fused, memory_bytes_per_s=UNIT, **given)


def formula_norm(x, weight):
    wide = x.float()
    return weight * (wide * torch.rsqrt(wide.pow(2).mean(-1, keepdim=True) + 1e-6)).to(x.dtype)


def rotated(x):
    left, right = x.chunk(2, -1)
    return x * 0.6 + torch.cat([-right, left], -1) * 0.8


def loss(x):
    return functional.cross_entropy(x.float(), torch.zeros(ROWS, dtype=torch.long))


FUSED = {  # activations that the two passes read and write, and that the forward pass leaves
    "norm": (formula_norm, [(ROWS, WIDTH), (WIDTH,)], [2, 3], 1),
    "rotary": (rotated, [(ROWS, WIDTH)], [2, 2], 1),
    "swiglu": (lambda gate, up: functional.silu(gate) * up, [(ROWS, WIDTH)] * 2, [3, 5], 1),
    "loss": (loss, [(ROWS, WIDTH)], [1, 2], 0),
}


@pytest.mark.parametrize("name", FUSED)
def test_a_fused_kernel_is_charged_for_inputs_and_outputs_and_saves_only_inputs(name):
    """Weights, targets and statistics of rows are below 0.05 activations."""
    forward, shapes, moved, left = FUSED[name]
    kernels, left_bytes, _ = passes(forward, shapes, in_bytes(True))
    assert [each for each in kernels if each > 0.05] == pytest.approx(moved, abs=0.05)
    assert left_bytes / UNIT == pytest.approx(left, abs=0.05)
    assert sum(passes(forward, shapes, in_bytes(False))[0]) > 1.5 * sum(moved)


def test_the_loss_of_a_shard_of_the_vocabulary_writes_no_exponentials():
    def sharded_loss(logits):  # it calls `torch.promote_types` between its operators
        return of_logits(logits, torch.zeros(ROWS, dtype=torch.long), None, in_float32=True).mean()

    kernels = passes(sharded_loss, [(ROWS, WIDTH)], in_bytes(True))[0]
    assert [each for each in kernels if each > 0.1] == pytest.approx([1, 2], abs=0.1)  # the rest is vectors of rows


@pytest.mark.parametrize("name", FUSED)
def test_partial_fusion_leaves_activations_and_losses_eager(name):
    forward, shapes = FUSED[name][:2]
    found, expected = (passes(forward, shapes, in_bytes(each))[:2] for each in ("partial", name in ("norm", "rotary")))
    assert found == expected


def test_partial_fusion_ends_with_the_function_that_names_a_kernel():
    def block(x):
        return functional.silu(rotated(x.sin()))

    kernels = passes(block, [(ROWS, WIDTH)], in_bytes("partial"))[0]
    assert kernels == pytest.approx([2, 2, 2, 3, 2, 2, 3])  # backward: silu, the rotation, a cosine and its product


def test_a_function_whose_name_marks_it_as_fused_is_charged_as_one_kernel():
    def fused_swiglu(gate, up):
        return functional.silu(gate) * up

    assert passes(fused_swiglu, [(ROWS, WIDTH)] * 2, in_bytes("partial"))[0] == pytest.approx([3, 5])


def test_a_preset_chooses_fusion_and_attention_unless_the_hardware_does():
    compute = config("hardware=sim_dgx", "algorithm=nanotron").hardware.compute
    assert (compute.fused, compute.kernels.attention) == ("partial", "flash")
    with pytest.raises(UserError, match=r"hardware\.compute\.fused .*partial.*got"):
        replace(h100(), fused="some")


@pytest.mark.parametrize("fused", [True, "partial"])
def test_a_fused_optimizer_is_charged_for_each_tensor_once_and_keeps_its_state(fused):
    kernels, memory = [], DeviceMemory()
    with FakeTensors():
        weight = torch.nn.Parameter(torch.empty(ROWS, WIDTH, dtype=torch.bfloat16))
        weight.grad, optimizer = torch.empty_like(weight), torch.optim.AdamW([weight], foreach=True)
        for _ in range(2):
            kernels.clear()
            with in_bytes(fused).watch(lambda _, run_s: kernels.append(run_s), int, bool, memory.seen):
                optimizer.step()
    assert sum(kernels) == pytest.approx(4 + 3, abs=0.01) and memory.peak_bytes / UNIT == pytest.approx(2, abs=0.01)


def test_no_operators_are_fused_on_a_simulated_cpu():
    with pytest.raises(UserError, match=r"hardware\.compute\.fused must be false on a CPU"):
        replace(h100(), streams=False, fused=True)
