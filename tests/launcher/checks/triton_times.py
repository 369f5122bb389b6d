"""The time of Triton's kernels, for one rank of sim_dgx with `--fake` and TRITON_INTERPRET=1."""

import torch
import triton
import triton.language as tl
from checking import run, seconds
from pytest import approx

BYTES_PER_S, LAUNCH_S = 2.97e12, 1.1e-5  # of h100.yaml


@triton.jit
def double(source, target, BLOCK: tl.constexpr):
    at = tl.program_id(0) * BLOCK + tl.arange(0, BLOCK)
    tl.store(target + at, 2 * tl.load(source + at))


@triton.jit
def matmul(left, right, out, size, IS_LOWER: tl.constexpr, BLOCK: tl.constexpr):
    if IS_LOWER and tl.program_id(1) > tl.program_id(0):
        return
    at, total = tl.arange(0, BLOCK), tl.zeros((BLOCK, BLOCK), tl.float32)
    rows, columns = tl.program_id(0) * BLOCK + at[:, None], tl.program_id(1) * BLOCK + at
    for begin in range(0, size, BLOCK):
        total += tl.dot(
            tl.load(left + rows * size + begin + at), tl.load(right + (begin + at[:, None]) * size + columns)
        )
    tl.store(out + rows * size + columns, total)


@triton.jit
def first(source, target):
    if tl.program_id(0) == 0:
        tl.store(target, tl.load(source))


def check_what_only_the_first_program_stores_is_a_placeholder():
    result = torch.zeros((), device="cuda")
    first[(1024,)](torch.randn(2**20, device="cuda"), result)
    assert result.item() == 1


def check_an_elementwise_kernel_takes_the_time_of_torchs():
    x = torch.randn(2**30, device="cuda")
    kernel_s = seconds(lambda: double[(2**20,)](x, x, 2**10))
    assert kernel_s == approx(seconds(lambda: x.mul_(2))) and kernel_s > 2 * x.nbytes / BYTES_PER_S
    assert triton.testing.do_bench(lambda: double[(2**20,)](x, x, 2**10)) == approx(1e3 * (kernel_s - LAUNCH_S))
    assert seconds(lambda: double[(2**19,)](x, x, 2**10)) == approx(kernel_s / 2, abs=LAUNCH_S)


def check_a_matmul_takes_the_time_of_its_flops_and_skipped_programs_take_none():
    """Torch's matmul also pays for the beginning and the end of its tiles, and a sample of 64 programs errs by 10%."""
    left, right, out = (torch.randn(2**11, 2**11, device="cuda", dtype=torch.bfloat16) for _ in range(3))
    whole_s, lower_s = (seconds(lambda: matmul[16, 16](left, right, out, 2**11, it, 128)) for it in (False, True))  # noqa: B023
    assert whole_s == approx(seconds(lambda: left @ right), rel=0.2)
    fixed_s = seconds(lambda: double[(1,)](left, out, 1))
    assert lower_s - fixed_s == approx((whole_s - fixed_s) * 17 / 32, rel=0.15)


def check_small_tensors_keep_their_values_unless_they_come_from_large_ones():
    small, large = torch.arange(4.0, device="cuda"), torch.randn(2**20, device="cuda")
    double[(1,)](small, small, 4)
    assert small.tolist() == [0, 2, 4, 6]
    double[(1,)](large, small, 4)
    assert small.tolist() == [1, 1, 1, 1]


run(globals())
