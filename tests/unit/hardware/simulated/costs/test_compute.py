from dataclasses import replace
from functools import partial

import pytest
import torch
import torch.distributed as dist
from composed import config
from omegaconf import OmegaConf
from simulated_ranks import execute, results, samples
from torch import nn
from torch._subclasses import FakeTensorMode
from torch.utils.flop_counter import FlopCounterMode, flop_registry

from hardware.simulated.costs.compute import Fixed, Roofline
from hardware.simulated.network.topologies import Switch
from harness.errors import UserError
from harness.settings.build import build

PEAK, RATE, OVERHEAD = 1e9, 1e8, 1e-5
ROOFLINE = Roofline("none", False, {"float32": PEAK, "float64": PEAK / 2}, RATE, OVERHEAD, 1e-9)


def seconds(function, compute=ROOFLINE):
    """Virtual seconds of `function()` on one rank."""

    def body(worker):
        before = worker.clock.now()
        function()
        return worker.clock.now() - before

    return results(body, 1, compute=compute)[0]


def run_s(function, compute):
    """Seconds for which the device runs the operators of `function()`, without launching them."""
    charged_s = []
    with compute.watch(lambda _, run_s: charged_s.append(run_s), int, bool):
        function()
    return sum(charged_s)


def test_matmul_is_compute_bound():
    a, b = torch.ones(100, 200), torch.ones(200, 300)
    assert seconds(lambda: a @ b) == pytest.approx(OVERHEAD + 2 * 100 * 200 * 300 / PEAK)
    assert seconds(lambda: a.double() @ b.double()) > seconds(lambda: a @ b)


def test_addition_is_memory_bound():
    a = torch.ones(1000)
    assert seconds(lambda: a + a.clone()) == pytest.approx(2 * OVERHEAD + 2 * 8000 / RATE + 4000 / RATE)


def test_operand_used_twice_is_read_once():
    a = torch.ones(1000)
    assert seconds(lambda: a.mul(a)) == pytest.approx(OVERHEAD + 8000 / RATE)


def test_views_are_free():
    a = torch.ones(10, 10)
    assert seconds(lambda: a[2:4].t().unsqueeze(0).expand(3, 10, 2).detach()) == 0.0


def test_integer_operators_are_charged_for_bytes_and_not_for_flops():
    a = torch.ones(1000, dtype=torch.int64)
    assert seconds(lambda: a.neg()) == pytest.approx(OVERHEAD + 16000 / RATE)


def test_the_backward_pass_is_charged():
    layer, x = nn.Linear(100, 100, bias=False), torch.ones(50, 100)
    forward = seconds(lambda: layer(x).sum())
    both = seconds(lambda: layer(x).sum().backward())
    assert both - forward > 2 * 50 * 100 * 100 / PEAK  # the gradient of the weights is another product


def test_dtype_without_a_peak_is_an_error():
    failure = execute(lambda worker: torch.ones(2, dtype=torch.bfloat16).neg(), 1, compute=ROOFLINE).failure
    assert isinstance(failure, UserError)
    assert "add hardware.compute.flops_per_s.bfloat16" in str(failure)


def test_operators_in_a_paused_block_are_not_charged():
    def body(worker):
        with worker.clock.paused():
            torch.ones(1000).neg()
        return worker.clock.now()

    assert results(body, 1, compute=ROOFLINE) == [0.0]


def test_arithmetic_inside_a_collective_is_not_charged_as_compute():
    def body(worker):
        x = torch.ones(1000)
        before = worker.clock.now()
        dist.all_reduce(x)
        return worker.clock.now() - before

    assert results(body, 2, compute=ROOFLINE, network=Switch({}, {}, 0.5, 1e30)) == pytest.approx([1.0, 1.0], abs=1e-9)


def test_the_copy_inside_a_send_or_recv_is_not_charged_as_compute():
    x, boxes = torch.ones(1000), [torch.empty(1000) for _ in range(2)]

    def body(worker):
        works = [dist.isend(x, 1 - worker.rank), dist.irecv(boxes[worker.rank], 1 - worker.rank)]
        for work in works:
            work.wait()

    assert [report.compute_s for report in execute(body, 2, compute=ROOFLINE).workers] == [0.0, 0.0]


@pytest.mark.parametrize(
    ("change", "slower"),
    [
        ({"flops_per_s": {"float32": PEAK / 2}}, True),
        ({"memory_bytes_per_s": RATE / 2}, True),
        ({"operator_overhead_s": OVERHEAD * 2}, True),
        ({"nonzero_s": 2e-9}, False),  # no native kernel here; see test_simulated_memory
        ({"kernel_latency_s": 1e-6}, True),
        ({"backward_overhead_s": 1e-6}, True),
        ({"attention_efficiency": 0.5}, True),
        ({"operator_launch_s": {"mm": 1e-6}}, True),
        ({"operator_efficiency": {"mm": 0.5}}, True),
        ({"cached_bytes_per_s": {1e6: RATE / 2}}, True),
        ({"host_bytes_per_s": RATE / 2}, True),
    ],
)
def test_every_setting_changes_the_time(change, slower):
    def work():
        a = torch.ones(300, 300, requires_grad=True)
        (a @ a).add_(1.0).sum().backward()
        attend(torch.ones(3, 1, 1, 256, 256))

    changed = Roofline(**{**vars(ROOFLINE), **change})
    assert (seconds(work, changed) > seconds(work)) == slower


def test_fixed_compute_is_charged_per_sample():
    def body(worker):
        times = []
        for batch in worker.batches(Ten(), 3):
            times.append(worker.clock.now())
            worker.observe(torch.zeros(1), len(batch))
        return times

    class Ten:
        num_samples = 10

    assert results(body, 1, compute=Fixed("none", False, 2.0), budget=10) == [[6.0, 12.0, 18.0, 20.0]]


def test_batch_overhead_does_not_depend_on_batch_size():
    def body(worker):
        begins = []
        for batch in worker.batches(samples(10), 3):
            begins.append(worker.clock.now())
            worker.observe(torch.zeros(1), len(batch))
        return begins

    (begins,) = results(body, 1, compute=replace(ROOFLINE, batch_overhead_s=2.0), budget=10)
    assert begins == pytest.approx([2.0, 4.0, 6.0, 8.0], rel=1e-4)  # and an operator of the body each


@pytest.mark.parametrize(
    ("label", "cost"), [("FSDP::pre_forward", 2.0), ("Optimizer.step#Adam.step", 3.0), ("mine", 0)]
)
def test_a_labelled_library_phase_has_its_overhead(label, cost):
    def body(worker):
        with torch.profiler.record_function(label):
            return worker.clock.now()

    compute = replace(ROOFLINE, phase_s=2.0, own_phase_s={"optimizer_step": 3.0})
    assert results(body, 1, compute=compute) == [cost]


def test_every_backward_pass_has_an_overhead_and_the_first_one_a_larger_overhead():
    def body(worker):
        times = [worker.clock.now()]
        for _ in range(3):
            torch.ones(1, requires_grad=True).neg().backward()
            times.append(worker.clock.now())
        return times

    free = replace(ROOFLINE, flops_per_s={"float32": 1e30}, memory_bytes_per_s=1e30, operator_overhead_s=0.0)
    ((begin, *ends),) = results(body, 1, compute=replace(free, backward_start_s=2.0, warm_up_s=5.0))
    assert [end - begin for end in ends] == pytest.approx([7.0, 9.0, 11.0])


def test_workers_share_the_bandwidth_of_their_host():
    def body(worker):
        torch.ones(1000).neg()
        return worker.clock.now()

    shared = replace(ROOFLINE, flops_per_s={"float32": 1e30}, operator_overhead_s=0.0, host_bytes_per_s=2 * RATE)
    alone, two, four = (results(body, n, compute=shared)[0] for n in (1, 2, 4))
    assert alone == two == pytest.approx(12_000 / RATE)  # bytes written, read and written
    assert four == pytest.approx(2 * two)


def test_the_smallest_cache_that_fits_decides_the_bandwidth():
    caches = replace(ROOFLINE, flops_per_s={"float32": 1e30}, cached_bytes_per_s={8e4: 4 * RATE, 8e3: 8 * RATE})
    moved = {10_000: 4, 1_000: 8, 100_000: 1}  # numbers, read and written: times as fast as memory
    for numbers, times in moved.items():
        x = torch.ones(numbers)
        assert run_s(lambda x=x: x.neg(), caches) == pytest.approx(8 * numbers / (times * RATE))


def test_launch_time_and_efficiency_can_be_set_per_operator():
    compute = replace(ROOFLINE, memory_bytes_per_s=1e30, operator_launch_s={"mm": 1.0}, operator_efficiency={"mm": 0.1})
    a = torch.ones(100, 100)
    assert seconds(lambda: a @ a, compute) == pytest.approx(1.0 + OVERHEAD + 10 * 2 * 100**3 / PEAK)
    assert seconds(lambda: a + a, compute) == pytest.approx(OVERHEAD + 100**2 / PEAK)


@pytest.mark.parametrize(
    ("compute", "field", "value"),
    [
        (Fixed("none", False, 1.0), "seconds_per_sample", 0.0),
        (ROOFLINE, "flops_per_s", {"float32": 0.0}),
        (ROOFLINE, "memory_bytes_per_s", 0.0),
        (ROOFLINE, "operator_overhead_s", -1.0),
        (ROOFLINE, "nonzero_s", 0.0),
        (ROOFLINE, "kernel_latency_s", -1.0),
        (ROOFLINE, "backward_overhead_s", -1.0),
        (ROOFLINE, "batch_overhead_s", -1.0),
        (ROOFLINE, "operator_launch_s", {"mm": -1.0}),
        (ROOFLINE, "operator_efficiency", {"mm": 0.0}),
        (ROOFLINE, "cached_bytes_per_s", {1e6: 0.0}),
        (ROOFLINE, "cached_bytes_per_s", {0.0: 1e9}),
        (ROOFLINE, "host_bytes_per_s", 0.0),
        (ROOFLINE, "attention_efficiency", 0.0),
        (ROOFLINE, "attention_efficiency", 1.1),
    ],
)
def test_settings_that_make_computing_free_are_refused(compute, field, value):
    with pytest.raises(UserError) as refusal:
        replace(compute, **{field: value})
    assert field in refusal.value.field


def test_allocating_is_free_and_filling_is_charged_as_a_write():
    cost = Roofline("none", False, {"float32": 1e30}, 4.0, 0.0, None)  # an element a second
    x = torch.empty(10)
    assert seconds(lambda: torch.empty(100), cost) == seconds(lambda: torch.empty_like(x), cost) == 0.0
    assert seconds(lambda: torch.zeros_like(x), cost) == seconds(lambda: x.new_ones(10), cost) == 10.0


def attend(tensors, causal=False):
    with torch.nn.attention.sdpa_kernel(torch.nn.attention.SDPBackend.FLASH_ATTENTION):
        return torch.nn.functional.scaled_dot_product_attention(*tensors, is_causal=causal)


@pytest.mark.parametrize(("causal", "efficiency"), [(False, 1.0), (True, 1.0), (False, 0.5)])
def test_fused_attention_costs_its_flops(causal, efficiency):
    compute = Roofline("none", False, {"float32": 1.0}, 1e30, 0.0, None, attention_efficiency=efficiency)
    flops = 2 * (2 * 2 * 1024 * 1024 * 16)  # two products of (1024 x 16) and (16 x 1024), 2 heads
    tensors = torch.ones(3, 1, 2, 1024, 16, requires_grad=True)
    expected_s = flops * (0.75 if causal else 1.0) / efficiency  # a CPU skips one of four blocks
    assert seconds(lambda: attend(tensors.detach(), causal), compute) == expected_s
    both_s = seconds(lambda: attend(tensors, causal).sum().backward(), compute)
    assert both_s == pytest.approx(3.5 * expected_s, rel=0.05)  # five products backward, and the sum's elements


def test_a_kernel_takes_time_to_start_and_a_view_launches_none():
    compute = replace(ROOFLINE, kernel_latency_s=1.0)
    x = torch.ones(4, 4)
    assert seconds(lambda: x + 1.0, compute) - seconds(lambda: x + 1.0) == pytest.approx(1.0)
    assert seconds(lambda: torch.empty(9), compute) == OVERHEAD  # what moves nothing has no kernel
    assert seconds(lambda: torch.ops.aten._unsafe_view(x, [16]), compute) == 0.0


def test_backward_operators_pay_the_autograd_overhead():
    compute, x = Roofline("none", False, {"float32": 1e30}, 1e30, 0.0, None, backward_overhead_s=1.0), torch.ones(())
    operators = 3  # grad * 2, grad * 2, and the sum of both
    assert seconds(lambda: x * 2 + x * 2, compute) == pytest.approx(0.0)
    x.requires_grad_()
    assert seconds(lambda: torch.autograd.grad(x * 2 + x * 2, x), compute) == pytest.approx(operators)


@pytest.fixture
def matmul_precision():
    before = torch.get_float32_matmul_precision()
    yield torch.set_float32_matmul_precision
    torch.set_float32_matmul_precision(before)


@pytest.mark.parametrize(("precision", "dtype", "rate"), [
    ("highest", torch.float32, PEAK), ("high", torch.float32, 8 * PEAK), ("high", torch.float64, PEAK / 2),
])  # fmt: skip
def test_float32_matmuls_use_tf32_where_torch_allows_it(matmul_precision, precision, dtype, rate):
    matmul_precision(precision)
    compute = replace(ROOFLINE, flops_per_s={**ROOFLINE.flops_per_s, "tf32": 8 * PEAK}, memory_bytes_per_s=1e30)
    a = torch.ones(100, 100, dtype=dtype)
    assert seconds(lambda: a @ a, compute) == pytest.approx(OVERHEAD + 2 * 100**3 / rate)
    assert seconds(lambda: a + a, compute) == pytest.approx(OVERHEAD + 100**2 / ROOFLINE.reached(dtype, None))
    without = replace(compute, flops_per_s=ROOFLINE.flops_per_s)
    assert seconds(lambda: a @ a, without) == seconds(lambda: a @ a, replace(ROOFLINE, memory_bytes_per_s=1e30))


PEAKS = {  # dense, in 1e12 flop/s, by NVIDIA's data sheets; products of float64 on tensor cores where there are such
    "v100": {"float16": 125, "float32": 15.7, "float64": 7.8},
    "a100": {"float16": 312, "bfloat16": 312, "tf32": 156, "float32": 19.5, "float64": 19.5},
    "h100": {"float8": 1979, "float16": 989, "bfloat16": 989, "tf32": 494, "float32": 67, "float64": 67},
    "h200": {"float8": 1979, "float16": 989, "bfloat16": 989, "tf32": 494, "float32": 67, "float64": 67},
    "b200": {"float8": 4500, "float16": 2250, "bfloat16": 2250, "tf32": 1130, "float32": 75, "float64": 37},
}


def file_of(device):
    return config("hardware=sim_dgx", f"hardware/compute={device}").hardware.compute


def preset(device):
    return build(file_of(device), "hardware.compute")


@pytest.mark.parametrize("device", PEAKS)
def test_presets_have_the_peaks_of_data_sheets(device):
    compute = preset(device)
    assert {name: compute.peak(name) / 1e12 for name in compute.flops_per_s} == pytest.approx(PEAKS[device])


@pytest.mark.parametrize("device", PEAKS)
def test_matmuls_run_at_the_rate_of_the_chosen_precision(device):
    compute = replace(preset(device), kernels=None)
    with FakeTensorMode():
        a, latency_s = torch.ones(8192, 8192), compute.kernel_latency_s
    for precision, rate in compute.flops_per_s.items():
        chosen = replace(compute, matmul_precision=precision)
        assert run_s(lambda: a @ a, chosen) == pytest.approx(latency_s + 2 * 8192**3 / rate)
        assert run_s(lambda: a + a, chosen) == run_s(lambda: a + a, compute)


def test_float8_matmuls_run_at_the_float8_rate_for_any_output_dtype():
    compute = Roofline("none", False, {"float8": 4 * PEAK, "bfloat16": PEAK, "float32": PEAK}, 1e30, 0.0, None)
    with FakeTensorMode():
        a, scale = torch.ones(64, 64).to(torch.float8_e4m3fn), torch.ones(())
    product = partial(torch._scaled_mm, a, a.t(), scale, scale, out_dtype=torch.bfloat16)
    assert run_s(product, compute) == pytest.approx(2 * 64**3 / (4 * PEAK))


def test_device_files_without_matmul_precision_still_load():
    file = OmegaConf.create(OmegaConf.to_container(file_of("epyc_socket")))
    del file["matmul_precision"]
    assert build(file, "hardware.compute") == preset("epyc_socket")


def test_a_precision_that_the_device_lacks_is_refused():
    with pytest.raises(UserError, match=r"hardware\.compute\.matmul_precision.*null.*float32"):
        Roofline("none", False, {"float32": PEAK}, 1e30, 0.0, None, matmul_precision="float8")


@pytest.mark.parametrize(("allowed", "rate"), [(True, 8 * PEAK), (False, PEAK)])
def test_convolutions_have_their_own_tf32_switch(monkeypatch, allowed, rate):
    monkeypatch.setattr(torch.backends.cudnn, "allow_tf32", allowed)
    compute = Roofline("none", True, {"float32": PEAK, "tf32": 8 * PEAK}, 1e30, 0.0, None)
    images, kernel = torch.ones(1, 1, 8, 8), torch.ones(1, 1, 1, 1)
    assert run_s(lambda: torch.conv2d(images, kernel), compute) == pytest.approx(2 * 64 / rate)


def test_flops_are_those_that_torch_counts():
    def step():
        convolutions(torch.ones(2, 3, 8, 8)).sum().backward()
        query, key, value = torch.ones(3, 2, 4, 8, 16, requires_grad=True)
        torch.nn.functional.scaled_dot_product_attention(query, key, value).sum().backward()
        torch.baddbmm(torch.ones(2, 3, 4), torch.ones(2, 3, 5), torch.ones(2, 5, 4))

    convolutions = torch.nn.Sequential(torch.nn.Conv2d(3, 4, 3), torch.nn.ReLU(), torch.nn.Conv2d(4, 2, 3, stride=2))
    counted, charged_s = FlopCounterMode(display=False), []
    with counted:
        step()
    with Counted("none", False, {"float32": 1.0}, 1e30, 0.0, None).watch(
        lambda _, run_s: charged_s.append(run_s), int, bool
    ):
        step()
    assert sum(charged_s) == counted.get_total_flops()


class Counted(Roofline):
    """Charges only the operators that torch counts."""

    def operator_s(self, operator, inputs, options, output):
        counts = operator.overloadpacket in flop_registry
        return self.time_flops_and_bytes(operator, inputs, options, output) if counts else 0.0


def test_copies_need_no_peak_for_their_dtype():
    def cast(worker):
        torch.ones(4).to(torch.bfloat16)

    assert execute(cast, 1, compute=ROOFLINE).failure is None


@pytest.mark.parametrize(
    ("function", "flops"),
    [
        (torch.linalg.cholesky, 1000**3 / 3),
        (torch.linalg.qr, 4 * (1000**3 - 1000**3 / 3)),
        (torch.linalg.inv, 2 * 1000**3),
        (torch.linalg.svd, 22 * 1000**3),
        (torch.linalg.eigh, 9 * 1000**3),
        (lambda matrix: torch.linalg.solve(matrix, matrix[:, :10]), 2 * 1000**3 / 3 + 20 * 1000**2),
    ],
)
def test_linear_algebra_costs_its_flops(function, flops):
    matrix = torch.eye(1000)
    # other operators that it calls have bytes alone
    assert seconds(lambda: function(matrix)) == pytest.approx(flops / PEAK, rel=0.3)
    assert seconds(lambda: function(matrix)) >= flops / PEAK


def test_a_sparse_tensor_is_charged_the_bytes_of_its_indices_and_values():
    sparse = torch.eye(1000).to_sparse()
    bytes_moved = 2 * 1000 * (4 + 2 * 8)
    assert seconds(lambda: sparse.clone()) == pytest.approx(OVERHEAD + bytes_moved / RATE, rel=0.2)


TABLE, ROWS, X, Y = torch.ones(1000, 4), torch.arange(10), torch.ones(100), torch.ones(100)


@pytest.mark.parametrize(
    ("function", "moved_bytes"),
    [
        (lambda: torch.nn.functional.embedding(ROWS, TABLE), 10 * 8 + 2 * 160),
        (lambda: TABLE[ROWS], 10 * 8 + 2 * 160),
        (lambda: TABLE.index_select(0, ROWS), 10 * 8 + 2 * 160),
        (lambda: TABLE.gather(0, ROWS[:, None]), 10 * 8 + 2 * 40),
        (lambda: TABLE.take(ROWS), 10 * 8 + 2 * 40),
        (lambda: X[:2].index_select(0, torch.ops.aten.remainder(ROWS, 2)), 2 * 80 + 80 + 8 + 40),  # two that stay near
        (lambda: X.clone(), 800),
        (lambda: X.copy_(Y), 800),
        (lambda: X.fill_(1.0), 400),
        (lambda: X.zero_(), 400),
        (lambda: X.normal_(), 400),
        (lambda: torch.add(X, Y), 1200),
        (lambda: torch.add(X, Y, out=torch.empty(100)), 1200),
        (lambda: torch.add(X, Y, out=X), 1200),
        (lambda: X.add_(Y), 1200),
        (lambda: torch._foreach_add_([X], [Y]), 1200),
        (lambda: torch._foreach_copy_([X], [Y]), 800),
    ],
)
def test_an_operator_is_charged_the_bytes_that_it_reads_and_writes(function, moved_bytes):
    cost = Roofline("none", False, {"float32": 1e30}, 1.0, 0.0, None)  # a byte a second
    with torch.no_grad():
        assert seconds(function, cost) == moved_bytes
