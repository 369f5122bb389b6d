"""Random numbers and fused kernels of simulated GPUs, for two ranks. The judge of values is torch's formula."""

import torch
import torch.distributed as dist
import torch.nn.functional as F
from checking import RANK, run
from pytest import raises
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import Replicate, Shard, empty
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.nn.attention.flex_attention import BlockMask, create_block_mask, flex_attention
from torch.nn.attention.varlen import varlen_attn
from torch.nn.utils.rnn import pack_padded_sequence, pad_packed_sequence
from torch.utils.checkpoint import checkpoint

torch.cuda.set_device(RANK)
dist.init_process_group("nccl")


def differs_between_ranks(tensor):
    parts = [torch.empty_like(tensor) for _ in range(2)]
    dist.all_gather(parts, tensor)
    return not torch.equal(*parts)


def draws():
    ones = torch.ones(64, device="cuda")
    return torch.cat([torch.randn(3, device="cuda"), F.dropout(ones), torch.rand_like(ones), ones.multinomial(4)])


def check_each_gpu_has_its_own_seed():
    assert differs_between_ranks(draws())  # no seed is set
    torch.manual_seed(0)
    assert not differs_between_ranks(draws())
    torch.cuda.manual_seed(100 + RANK)
    assert differs_between_ranks(draws()) and torch.cuda.initial_seed() == 100 + RANK


def check_the_gpu_and_the_cpu_draw_apart():
    on_cpu, on_gpu = torch.get_rng_state(), torch.cuda.get_rng_state()
    first = draws()
    assert torch.equal(on_cpu, torch.get_rng_state()) and not torch.equal(first, draws())
    torch.cuda.set_rng_state(on_gpu)
    torch.randn(3)
    torch.randn(3, device=1 - RANK)
    assert torch.equal(first, draws()) and on_gpu.shape == (16,)


def check_generators_have_cudas_state():
    generator = torch.Generator("cuda").manual_seed(1)
    shared, copy = generator.graphsafe_get_state(), generator.clone_state()
    first = torch.rand(3, device="cuda", generator=generator)
    assert shared.get_offset() == generator.get_offset() > copy.get_offset() == 0
    assert torch.equal(first, torch.rand(3, device="cuda", generator=copy))
    with raises(RuntimeError, match="multiple of 4"):
        generator.set_offset(1)
    with raises(RuntimeError, match="wrong size"):
        torch.cuda.set_rng_state(torch.get_rng_state())
    with raises(RuntimeError, match="'cuda' device type for generator"):
        torch.rand(2, device="cuda", generator=torch.Generator())
    with raises(RuntimeError, match="'cpu' device type for generator"):
        torch.rand(2, generator=generator)


def check_checkpointing_draws_the_same_mask_again():
    ones = torch.ones(64, device="cuda", requires_grad=True)
    output = checkpoint(F.dropout, ones, use_reentrant=False)
    assert torch.equal(torch.autograd.grad(output.sum(), ones)[0], output)


def check_shards_differ_and_replicas_agree():
    torch.manual_seed(0)
    mesh = init_device_mesh("cuda", (2,))
    shards, replicas = (empty(8, 8, device_mesh=mesh, placements=[it]).uniform_() for it in (Shard(0), Replicate()))
    assert differs_between_ranks(shards.to_local()) and not differs_between_ranks(replicas.to_local())


def inputs(dtype=torch.float32, key_heads=4, keys=24, features=8):
    shapes = (2, 4, 24, 8), (2, key_heads, keys, 8), (2, key_heads, keys, features)
    return [torch.randn(shape, device="cuda", dtype=dtype, requires_grad=True) for shape in shapes]


def same_with_gradients(output, expected, leaves, tolerance=1e-4):
    """The tolerances are some roundings of float32 or float16, in sums of 24 terms near 1."""
    grad = torch.randn_like(output)
    found, wanted = ([each, *torch.autograd.grad(each, leaves, grad)] for each in (output, expected))
    torch.testing.assert_close(found, wanted, atol=tolerance, rtol=tolerance)


def formula(*tensors, **options):
    with sdpa_kernel(SDPBackend.MATH):
        return F.scaled_dot_product_attention(*tensors, **options)


def check_each_kernel_of_attention_computes_the_formula():
    padding, bias = torch.arange(24, device="cuda").view(1, 1, 1, 24) < 20, torch.randn(4, 24, 24, device="cuda")
    for backend, tensors, options in (
        (SDPBackend.FLASH_ATTENTION, inputs(torch.half, key_heads=2), {"is_causal": True, "enable_gqa": True}),
        (SDPBackend.CUDNN_ATTENTION, inputs(torch.half, key_heads=2), {"attn_mask": padding, "enable_gqa": True}),
        (SDPBackend.EFFICIENT_ATTENTION, inputs(keys=16, features=4), {"is_causal": True, "scale": 0.3}),
        (SDPBackend.EFFICIENT_ATTENTION, inputs(), {"attn_mask": bias.requires_grad_()}),
    ):
        with sdpa_kernel(backend):
            output = F.scaled_dot_product_attention(*tensors, **options)
        leaves = [*tensors, bias] if options.get("attn_mask") is bias else tensors
        same_with_gradients(output, formula(*tensors, **options), leaves, 1e-2 if output.dtype == torch.half else 1e-4)
    with sdpa_kernel(SDPBackend.FLASH_ATTENTION), raises(RuntimeError, match="No available kernel"):
        F.scaled_dot_product_attention(*inputs(torch.float32))


def check_attention_drops_the_same_weights_in_both_passes():
    query, key, _ = inputs()
    value = torch.eye(24, device="cuda").repeat(2, 4, 1, 1).requires_grad_()  # the output is the weights
    output = F.scaled_dot_product_attention(query, key, value, dropout_p=0.25)
    kept = output.detach() != 0
    assert "Efficient" in output.grad_fn.name() and 0.7 < kept.float().mean() < 0.8  # 8 standard deviations
    weights = (query @ key.mT / 8**0.5).softmax(-1) * kept / 0.75
    same_with_gradients(output, weights @ value, (query, key, value))


def check_packed_sequences_see_only_themselves():
    tensors = [torch.randn(24, 2, 8, device="cuda", dtype=torch.half, requires_grad=True) for _ in range(3)]
    starts, is_second = torch.tensor([0, 10, 24], dtype=torch.int32).cuda(), torch.arange(24).cuda() >= 10
    output = varlen_attn(*tensors, starts, starts, 14, 14, window_size=(-1, 0))
    expected = formula(*(it.transpose(0, 1) for it in tensors), attn_mask=(is_second[:, None] == is_second).tril())
    same_with_gradients(output, expected.transpose(0, 1), tensors, 1e-2)


def check_a_recurrent_layer_takes_a_packed_sequence():
    layer = torch.nn.LSTM(3, 4, bidirectional=True).double()
    inputs = torch.randn(5, 3, 3, dtype=torch.float64, requires_grad=True)
    gradients = []
    for device in ("cpu", "cuda"):
        packed = pack_padded_sequence(inputs.to(device), [2, 5, 3], enforce_sorted=False)
        outputs, lengths = pad_packed_sequence(layer.to(device)(packed)[0])
        assert packed.batch_sizes.is_cpu and lengths.is_cpu and outputs.device.type == device
        gradients += torch.autograd.grad(outputs.square().sum(), inputs)
    torch.testing.assert_close(*gradients)


def check_flex_attention_computes_the_formula():
    tensors, slopes = inputs(key_heads=2), torch.rand(4, device="cuda", requires_grad=True)
    lengths, at = torch.tensor([24, 9], device="cuda"), torch.arange(24, device="cuda")
    mask = create_block_mask(lambda b, h, q, k: (k <= q) & (k < lengths[b]), 2, None, 24, 24, BLOCK_SIZE=8)
    output = flex_attention(*tensors, lambda it, b, h, q, k: it + slopes[h] * (k - q), mask, enable_gqa=True)
    seen = (at <= at[:, None]) & (at < lengths.view(2, 1, 1, 1))
    bias = (slopes.view(4, 1, 1) * (at - at[:, None])).masked_fill(~seen, -torch.inf)
    same_with_gradients(output, formula(*tensors, attn_mask=bias, enable_gqa=True), [*tensors, slopes])
    tensors, firsts = inputs(), torch.arange(3, device="cuda", dtype=torch.int32).view(1, 1, 3, 1).repeat(1, 1, 1, 3)
    diagonal = BlockMask.from_kv_blocks(torch.ones_like(firsts[..., 0]), firsts, BLOCK_SIZE=8)
    expected = formula(*tensors, attn_mask=at // 8 == at[:, None] // 8)
    same_with_gradients(flex_attention(*tensors, block_mask=diagonal), expected, tensors)


def check_other_kernels_of_cuda_alone():
    batch, weight = (torch.randn(shape, device="cuda", requires_grad=True) for shape in ((3, 5, 8), (8,)))
    output = F.rms_norm(batch, (8,), weight, 1e-6)
    assert "FusedRmsNorm" in output.grad_fn.name()
    same_with_gradients(output, batch / (batch.square().mean(-1, True) + 1e-6).sqrt() * weight, (batch, weight))
    halves = batch[0].detach().bfloat16()
    assert torch.equal(torch.mm(halves, halves.T, out_dtype=torch.float32), halves.float() @ halves.T.float())
    total = torch.zeros(len(halves), len(halves), device="cuda")
    torch.addmm(total, halves, halves.T, out_dtype=torch.float32, out=total)
    torch.testing.assert_close(total, halves.float() @ halves.T.float())
    assert torch.histc(torch.tensor([0, 3, 3], device="cuda"), 4, 0, 4).tolist() == [1, 0, 0, 2]
    scores, targets = batch.detach().log_softmax(-1), torch.ones(5, 1, dtype=torch.int64)
    losses = [F.ctc_loss(scores.to(it), targets.to(it), [3] * 5, [1] * 5).item() for it in ("cuda", "cpu")]
    assert losses[0] == losses[1]
    encoder = torch.nn.TransformerEncoder(torch.nn.TransformerEncoderLayer(8, 2, 8, batch_first=True), 1).cuda().eval()
    with torch.no_grad():
        assert encoder(batch, src_key_padding_mask=torch.arange(5, device="cuda").expand(3, 5) > 3).shape == batch.shape
    assert torch.cond(torch.tensor(True, device="cuda"), torch.sin, torch.cos, (halves,)).equal(halves.sin())


run(globals())
