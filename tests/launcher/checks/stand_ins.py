"""The stand-ins for flash_attn and nvidia-smi, for one rank of sim_dgx."""

import subprocess
import sys
from importlib import import_module
from importlib.metadata import version
from itertools import pairwise
from pathlib import Path

import flash_attn
import flash_attn_interface as third
import torch
from checking import run
from flash_attn.bert_padding import pad_input, unpad_input
from flash_attn.layers.rotary import apply_rotary_emb
from flash_attn.ops.triton.layer_norm import layer_norm_fn
from pytest import raises
from torch.utils import cpp_extension

HALF = {"rtol": 2e-3, "atol": 2e-3}  # float16 rounds results of size 1 to 1e-3, and gradients use the rounded output


def drawn(*shape, dtype=torch.float16):
    return torch.randn(shape, device="cuda", dtype=dtype, requires_grad=True)


def integers(*values):
    return torch.tensor(values, dtype=torch.int32, device="cuda")


def plain(q, k, v, causal=False, window_size=(-1, -1), softcap=0.0, softmax_scale=None, alibi_slopes=None):
    """Return attention over one sequence in float64."""
    k, v = (each.double().repeat_interleave(q.size(1) // each.size(1), 1) for each in (k, v))
    scores = torch.einsum("qhd,khd->hqk", q.double(), k) * (softmax_scale or q.size(2) ** -0.5)
    scores = softcap * (scores / softcap).tanh() if softcap else scores
    ahead = (torch.arange(len(k)) - torch.arange(len(q))[:, None] - len(k) + len(q)).cuda()
    if alibi_slopes is not None:
        scores = scores - alibi_slopes[:, None, None] * ahead.abs()
    before, after = (1e9 if each < 0 else each for each in window_size)
    seen = (-before <= ahead) & (ahead <= (0 if causal else after))
    return torch.einsum("hqk,khd->qhd", scores.masked_fill(~seen, -1e9).softmax(-1) * seen, v)


def agree(found, wanted, inputs):
    grad = torch.randn_like(found)
    torch.testing.assert_close(found, wanted.to(found.dtype), **HALF)
    grads = torch.autograd.grad(found, inputs, grad), torch.autograd.grad(wanted, inputs, grad.to(wanted.dtype))
    torch.testing.assert_close(*grads, rtol=5e-3, atol=5e-3)


CASES = (
    {},
    {"causal": True},
    {"causal": True, "window_size": (2, 5), "softmax_scale": 0.2},
    {"window_size": (1, 2), "softcap": 1.5},
)


def check_values_and_gradients_are_those_of_plain_attention():
    for num_queries, num_keys in (6, 6), (3, 7), (7, 3):
        given = drawn(2, num_queries, 4, 8), drawn(2, num_keys, 2, 8), drawn(2, num_keys, 2, 8)
        for case in (*CASES, {"causal": True, "alibi_slopes": torch.rand(4, device="cuda")}):
            package = flash_attn if num_queries == 3 or "alibi_slopes" in case else third
            wanted = torch.stack([plain(*each, **case) for each in zip(*given, strict=True)])
            agree(package.flash_attn_func(*given, **case), wanted, given)


def check_packed_sequences_do_not_see_each_other():
    (q, kv), rows, columns = (drawn(9, 4, 8), drawn(11, 2, 2, 8)), (0, 4, 4, 7, 9), (0, 6, 7, 9, 11)
    parts = [(q[slice(*a)], *kv[slice(*b)].unbind(1)) for a, b in zip(pairwise(rows), pairwise(columns), strict=True)]
    for case in CASES:
        found = flash_attn.flash_attn_varlen_kvpacked_func(q, kv, integers(*rows), integers(*columns), 4, 6, **case)
        agree(found, torch.cat([plain(*each, **case) for each in parts]), (q, kv))


def check_padding_is_left_out():
    qkv, mask = drawn(2, 4, 3, 2, 8), integers([1, 1, 1, 1], [0, 0, 1, 1])
    tokens, indices, starts, longest, _ = unpad_input(qkv, mask)
    found = pad_input(flash_attn.flash_attn_varlen_qkvpacked_func(tokens, starts, longest), indices, 2, 4)
    agree(found[1, 2:], plain(*qkv[1, 2:].unbind(1)), qkv)
    assert not found[1, :2].any() and torch.equal(found[:1], flash_attn.flash_attn_qkvpacked_func(qkv[:1]))


def check_the_backward_pass_drops_what_the_forward_pass_dropped():
    q, v = drawn(1, 8, 1, 8), torch.eye(8, device="cuda").half().view(1, 8, 1, 8).requires_grad_()
    weights = flash_attn.flash_attn_func(q, q, v, 0.5)
    weights.backward(v.detach())
    assert 16 < (weights == 0).sum() < 48
    torch.testing.assert_close(v.grad.squeeze().T, weights.squeeze(), **HALF)


@torch.no_grad()
def check_a_cache_is_filled_and_read():
    q, k, v, lengths = drawn(2, 2, 4, 8), drawn(2, 2, 2, 8), drawn(2, 2, 2, 8), (1, 5)
    for more, order in ({}, [0, 1, 2, 3]), ({"page_table": integers([3, 0], [1, 2])}, [3, 0, 1, 2]):
        pages = drawn(2, 4, 4, 2, 8)
        cache = pages if more else pages.view(2, 2, 8, 2, 8)
        found = third.flash_attn_with_kvcache(q, *cache, k, v, cache_seqlens=integers(*lengths), causal=True, **more)
        for sample, length in enumerate(lengths):
            keys, values = pages[:, order].view(2, 2, 8, 2, 8)[:, sample, : length + 2]
            assert torch.equal(keys[-2:], k[sample]) and torch.equal(values[-2:], v[sample])
            torch.testing.assert_close(found[sample], plain(q[sample], keys, values, True).half(), **HALF)


def check_rotary_embeddings_multiply_by_complex_numbers():
    x, angles = drawn(2, 3, 2, 6), torch.rand(5, 2, device="cuda")
    for interleaved, order in (True, [0, 1, 2, 3]), (False, [0, 2, 1, 3]):
        pairs = torch.view_as_complex(x[..., order].double().unflatten(-1, (2, 2)).contiguous())
        turned = torch.view_as_real(pairs * (1j * angles[1:4, None]).exp()).flatten(-2)[..., order]
        for offsets in 1, integers(1, 1):
            found = apply_rotary_emb(x, angles.cos(), angles.sin(), interleaved, seqlen_offsets=offsets)
            torch.testing.assert_close(found, torch.cat([turned.half(), x[..., 4:]], -1), **HALF)
        given = x.flatten(0, 1), angles.cos(), angles.sin(), interleaved, False, 1, integers(0, 3, 6)
        agree(apply_rotary_emb(*given).view_as(x), torch.cat([turned, x[..., 4:]], -1), x)


def check_norms_add_the_residual_first():
    given = x, weight, residual = drawn(3, 8), drawn(8, dtype=torch.float32), drawn(3, 8)
    for is_rms, norm in (True, torch.rms_norm), (False, torch.layer_norm):
        found, total = layer_norm_fn(x, weight, None, residual, prenorm=True, is_rms_norm=is_rms)
        agree(found, norm(x.double() + residual, (8,), weight.double(), eps=1e-6), given)
        assert torch.equal(total, x + residual)


def check_mistakes_and_missing_features_are_errors():
    q = drawn(1, 2, 1, 8)
    with raises(RuntimeError, match="only support fp16 and bf16"):
        flash_attn.flash_attn_func(*([q.float()] * 3))
    with raises(RuntimeError, match="must be on CUDA"):
        flash_attn.flash_attn_func(*([q.cpu()] * 3))
    with raises(RuntimeError, match="attention_chunk is not supported"):
        third.flash_attn_func(q, q, q, attention_chunk=2)
    with raises(RuntimeError, match="room for 2 keys"):
        third.flash_attn_with_kvcache(q, q, q, q, q, cache_seqlens=1)
    assert version("flash-attn") == flash_attn.__version__


def check_cuda_sources_and_deepspeeds_optimizers_are_refused():
    for build in (
        lambda: cpp_extension.load("own", "own.cu"),
        lambda: cpp_extension.load_inline("own", "", cuda_sources="__global__ void own() {}"),
        lambda: torch.cuda._compile_kernel("__global__ void own() {}", "own"),
    ):
        with raises(RuntimeError, match="not supported on a simulated GPU: use torch's operators or a Triton kernel"):
            build()
    (folder := Path(sys.argv[1], "deepspeed/ops/op_builder")).mkdir(parents=True)  # as much as the refusal touches
    (folder / "builder.py").write_text("class OpBuilder:\n    name, load = 'fused_adam', None")
    (folder.parents[1] / "__init__.py").touch()
    sys.path.insert(0, sys.argv[1])
    with raises(RuntimeError, match='"torch_adam": true'):
        import_module("deepspeed.ops.op_builder.builder").OpBuilder().load()


def check_nvidia_smi_lists_the_gpus_and_their_memory():
    def smi(*arguments):
        return subprocess.run(["nvidia-smi", *arguments], capture_output=True, text=True)

    kept, name = torch.empty(2**23, dtype=torch.uint8, device="cuda"), torch.cuda.get_device_name()
    assert all(words in smi().stdout for words in ("simulated", name, f"CUDA Version: {torch.version.cuda}"))
    row = smi("--query-gpu=index,name,memory.used,power.draw", "--format=csv,noheader,nounits").stdout
    assert row == f"0, {name}, {torch.cuda.memory_reserved() >> 20}, [N/A]\n" and kept.is_cuda
    assert smi("topo", "-m").returncode == 2


run(globals())
