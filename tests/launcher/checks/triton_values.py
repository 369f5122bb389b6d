"""The values of Triton's kernels on a simulated GPU, for one rank of sim_dgx."""

import torch
import triton
import triton.language as tl
from checking import run
from pytest import raises
from triton.language.extra import libdevice
from triton.language.extra.libdevice import tanh
from triton.language.math import rsqrt
from triton.tools.tensor_descriptor import TensorDescriptor

FLOATS = (torch.float32, torch.float16, torch.bfloat16)
EIGHT_BITS = (torch.float8_e4m3fn, torch.float8_e5m2)
IS_BEFORE_3_9 = triton.__version__.startswith(("3.7.", "3.8."))


@triton.jit
def each(x, y, out, count, scalar, FORMULA: tl.constexpr, BLOCK: tl.constexpr = 16):
    at = tl.program_id(0) * BLOCK + tl.arange(0, BLOCK)
    result = FORMULA(tl.load(x + at, at < count, other=1.0), tl.load(y + at, at < count), scalar)
    tl.store(out + at, result, at >= 0 and not at >= count)


def applied(formula, x, y=None, dtype=None, scalar=0.3):
    out = torch.zeros(len(x) + 1, device="cuda").to(dtype or x.dtype)
    grid = lambda meta: (triton.cdiv(meta["count"], meta["BLOCK"]),)  # noqa: E731
    each[grid](x, x if y is None else y, out, len(x), scalar, triton.jit(formula), num_warps=2)
    assert out[-1].float() == 0
    return out[:-1]


def check_arithmetic_rounds_as_torchs_does():
    def formula(x, y, scalar):
        return tl.where(x < y, -x * y + 1.5, max(tl.abs(x) - y, x))

    def scaled(x, y, scalar):
        return x * scalar

    for dtype in FLOATS:
        x, y = torch.randn(2, 100, device="cuda").to(dtype)
        assert torch.equal(applied(formula, x, y), torch.where(x < y, -x * y + 1.5, (x.abs() - y).maximum(x)))
        assert torch.equal(applied(scaled, x, dtype=torch.float32), x.float() * 0.3)  # an argument is a float32


def check_conversions_round_to_even_and_keep_bits():
    def same(x, y, scalar):
        return x

    def bits(x, y, scalar):
        return (x.to(tl.int16, bitcast=True) ^ -32768).to(tl.bfloat16, bitcast=True)

    def towards_zero(x, y, scalar):
        return x.to(tl.bfloat16, fp_downcast_rounding="rtz")

    x = torch.cat([torch.randn(60), torch.tensor([1 + 2**-8, 1 + 3 * 2**-8, 2 - 2**-10, 2**-9])]).cuda()
    for dtype in (*FLOATS, *EIGHT_BITS):
        assert torch.equal(applied(same, x, dtype=dtype).float(), x.to(dtype).float())
        assert torch.equal(applied(same, x.to(dtype), dtype=torch.float32), x.to(dtype).float())
    assert applied(same, x.abs() + 1000, dtype=EIGHT_BITS[0]).float().unique().tolist() == [448]
    assert torch.equal(applied(same, (9 * x).int(), dtype=torch.bfloat16), (9 * x).int().bfloat16())
    assert torch.equal(applied(bits, x.bfloat16()), -x.bfloat16())
    assert torch.equal(applied(towards_zero, x), (x.view(torch.int32) & -(2**16)).view(torch.float32))


def check_reductions_and_libdevice():
    def reduced(x, y, scalar):
        return x.sum() + tl.cumsum(x, 0) + tl.max(x, 0) + tl.argmin(x, 0) + tl.sort(x)

    def special(x, y, scalar):
        return tanh(x) + libdevice.pow(y, scalar) + tl.extra.cuda.libdevice.log1p(y) + rsqrt(y) + tl.sigmoid(x)

    x = (torch.randperm(16, device="cuda") - 8).bfloat16()  # all sums are exact
    assert torch.equal(applied(reduced, x), x.sum() + x.cumsum(0) + x.max() + x.argmin() + x.sort().values)
    x, y = torch.rand(2, 16, device="cuda")
    torch.testing.assert_close(applied(special, x, y), x.tanh() + y**0.3 + y.log1p() + y.rsqrt() + x.sigmoid())


@triton.autotune([triton.Config({"STEP": 16}), triton.Config({"STEP": 32})], key=["depth"])
@triton.heuristics({"SIZE": lambda arguments: len(arguments["out"])})
@triton.jit
def matmul(left, right, out, depth, SIZE: tl.constexpr, STEP: tl.constexpr):
    lefts = tl.make_tensor_descriptor(left, [SIZE, depth], [depth, 1], [SIZE, STEP])
    total = tl.zeros((SIZE, SIZE), tl.float32)
    for step in range(tl.cdiv(depth, STEP)):
        total = tl.dot(lefts.load([0, step.to(tl.int32) * STEP]), right.load([0, step * STEP]).T, total)
    tl.store(out + tl.arange(0, SIZE)[:, None] * SIZE + tl.arange(0, SIZE), total)


def check_a_tuned_matmul_with_descriptors_in_all_dtypes():
    for dtype in (*FLOATS, *EIGHT_BITS):
        (left, right), out = torch.randn(2, 16, 48, device="cuda").to(dtype), torch.empty(16, 16, device="cuda")
        matmul[(1,)](left, TensorDescriptor.from_tensor(right, [16, 16]), out, 48)
        torch.testing.assert_close(out, left.float() @ right.float().T)


def check_chained_comparisons_and_keyword_only_parameters():
    """Triton's compiler has both since 3.9."""
    default = 7

    @triton.jit
    def keep_between(x, *, OTHER: tl.constexpr = default):
        at = tl.arange(0, 8)
        tl.store(x + at, tl.where(2 <= tl.atomic_add(x + at, 1) < 5, at, OTHER))

    keep_between[(1,)](x := torch.arange(8, device="cuda", dtype=torch.int32))
    assert x.tolist() == [7, 7, 2, 3, 4, 7, 7, 7]


def check_atomic_loads_stores_and_polls():
    if IS_BEFORE_3_9:
        return

    @triton.jit
    def pass_on(x, flag):
        tl.atomic_poll(flag, 1)
        if not tl.atomic_poll(flag, 2, timeout_ns=10**12):
            tl.atomic_store(x + 1, tl.atomic_load(x) + 1)

    x, flag = torch.ones(2, device="cuda"), torch.ones(1, device="cuda", dtype=torch.int32)
    pass_on[(1,)](x, flag)
    assert x.tolist() == [1, 2]
    with raises(RuntimeError, match="a Triton program that waits for another is not supported"):
        pass_on[(1,)](x, flag - 1)


def check_block_pointers_advance_and_pad():
    if not IS_BEFORE_3_9:  # triton has removed them
        return

    @triton.jit
    def shift(x, out):
        block = tl.make_block_ptr(x, (6,), (1,), (0,), (4,), (0,)).advance((4,))
        tl.store(out + tl.arange(0, 4), tl.load(block, boundary_check=(0,), padding_option="zero"))

    x = torch.arange(6, device="cuda", dtype=torch.bfloat16)
    shift[(1,)](x, x)
    assert x.tolist() == [4, 5, 0, 0, 4, 5]


def check_atomics_add_each_value():
    @triton.jit
    def count(bins, lock):
        while tl.atomic_cas(lock, 0, 1) == 1:
            pass
        tl.atomic_add(bins + tl.arange(0, 8) % 3, 0.5)
        tl.atomic_xchg(lock, 0)

    for dtype in FLOATS:
        bins, lock = torch.zeros(3, device="cuda", dtype=dtype), torch.zeros(1, device="cuda", dtype=torch.int32)
        count[(2, 2)](bins, lock)
        assert bins.tolist() == [6, 6, 4]
    with raises(RuntimeError, match="a Triton program that waits for another is not supported"):
        count[(1,)](bins, lock + 1)


def check_mistakes_and_missing_features_are_errors():
    def assembly(x, y, scalar):
        return tl.inline_asm_elementwise("tanh.approx.f32 $0, $1;", "=r,r", [x], tl.float32, True, 1)

    def bessel(x, y, scalar):
        return libdevice.j0(x)

    @triton.jit
    def first(x, y, scalar):
        return x

    x = torch.ones(4, device="cuda")
    with raises(RuntimeError, match="inline assembly in a Triton kernel is not supported"):
        applied(assembly, x)
    with raises(RuntimeError, match="__nv_j0f is not supported"):
        applied(bessel, x)
    with raises(ValueError, match="cpu tensor"):
        applied(bessel, x.cpu())
    with raises(torch.AcceleratorError, match="stores outside its tensors"):
        each[(1,)](x, x, x, 16, 0.0, first)


def check_triton_finds_the_gpu():
    driver = triton.runtime.driver.active
    assert driver.get_current_target().arch == 90 and driver.get_active_torch_device() == torch.device("cuda", 0)
    assert driver.utils.get_device_properties(0)["multiprocessor_count"] == 132


run(globals())
