"""The time and the memory of flash_attn at full size, for one rank of sim_dgx with `--fake`."""

import flash_attn
import flash_attn_interface as third
import torch
import torch.nn.functional as F
from checking import run, seconds
from pytest import approx

LENGTH = 2**15
q = torch.randn(1, LENGTH, 32, 128, device="cuda", dtype=torch.bfloat16, requires_grad=True)
k, v, grad = torch.randn_like(q).requires_grad_(), torch.randn_like(q).requires_grad_(), torch.randn_like(q)


def both_passes_s(attend):
    return seconds(lambda: torch.autograd.grad(attend().view_as(q), (q, k, v), grad))


CAUSAL_S = both_passes_s(lambda: third.flash_attn_func(q, k, v, causal=True))


def check_the_third_version_takes_the_time_of_torchs_attention_and_the_second_longer():
    given = [each.transpose(1, 2) for each in (q, k, v)]
    torchs_s = both_passes_s(lambda: F.scaled_dot_product_attention(*given, is_causal=True).transpose(1, 2))
    assert approx(torchs_s, rel=0.01) == CAUSAL_S
    second_s = both_passes_s(lambda: flash_attn.flash_attn_func(q, k, v, causal=True))
    assert 0.75 / 0.48 < second_s / CAUSAL_S < 0.88 / 0.5  # the rates of the two passes in h200.yaml


def check_windows_and_packed_sequences_take_the_time_of_their_scores():
    """Each tile also has a fixed cost, which is less than 10% here."""
    window_s = both_passes_s(lambda: third.flash_attn_func(q, k, v, causal=True, window_size=(LENGTH // 2, 0)))
    assert window_s == approx(CAUSAL_S * 3 / 4, rel=0.1)
    starts = torch.tensor([0, 1, 2, 8], dtype=torch.int32, device="cuda") * (LENGTH // 8)
    given = *(each.squeeze(0) for each in (q, k, v)), starts, starts, LENGTH, LENGTH
    packed_s = both_passes_s(lambda: third.flash_attn_varlen_func(*given, causal=True))
    assert packed_s == approx(CAUSAL_S * (1 + 1 + 36) / 64, rel=0.1)


def check_only_the_output_and_its_sums_take_memory():
    before = torch.cuda.memory_allocated()
    torch.cuda.reset_peak_memory_stats()
    third.flash_attn_func(q, k, v, causal=True, window_size=(128, 0), softcap=30.0)
    assert torch.cuda.max_memory_allocated() - before == approx(q.nbytes + 4 * 32 * LENGTH, abs=512)


def check_decoding_reads_only_the_filled_part_of_the_cache():
    def decoding_s(length):
        return seconds(lambda: third.flash_attn_with_kvcache(q[:, :1], k, v, cache_seqlens=length))

    assert decoding_s(LENGTH) > 2 * k.nbytes / 2.97e12 > 2 * decoding_s(LENGTH // 16)  # the bandwidth in h100.yaml


run(globals())
