"""Convolutions, BatchNorm and pooling on simulated GPUs, and hosts that share an Ethernet card."""

from functools import cache

import numpy as np
import pytest
import torch
from composed import execution, unchecked

from experiments.benchmarks.published_convnets import TABLE, Step, predict_step, summarize_steps
from experiments.benchmarks.tables import read_table
from harness.errors import UserError

aten = torch.ops.aten
TINY = "problem=resnet50", "problem.stages=[1]", "problem.channels=8", "problem.image_size=32", "problem.classes=4"


@cache
def find_gpu(name, *settings):
    return unchecked("hardware=sim_gpu_ethernet", f"hardware/compute={name}", *settings).hardware.compute


def make_tensor(*shape, dtype=torch.float16, last=False):
    tensor = torch.empty(shape, dtype=dtype, device="meta")
    return tensor.movedim(1, -1).contiguous().movedim(-1, 1) if last else tensor


def price(gpu, operator, *inputs):
    return gpu.operator_s(operator.default, inputs, {}, operator(*inputs))


def price_convolution(gpu, x, *filters, groups=1):
    ones = [1] * (x.dim() - 2)
    weight = make_tensor(*filters, dtype=x.dtype)
    return price(gpu, aten.convolution, x, weight, None, ones, ones, ones, False, [0], groups)


@pytest.mark.parametrize(
    ("gpu", "x", "filters", "published_ms"),
    [
        ("v100", make_tensor(8, 128, 56, 56, dtype=torch.float32), (256, 128, 3, 3), 0.668),  # DeepBench: Winograd
        ("v100", make_tensor(8, 128, 56, 56, last=True), (256, 128, 3, 3), 0.169),
        ("a100_40gb", make_tensor(2, 128, 64, 64, 64), (64, 128, 3, 3, 3), 1.583),  # code-snippet
        ("a100_40gb", make_tensor(2, 128, 64, 64, 64, last=True), (64, 128, 3, 3, 3), 1.225),
        ("h100", make_tensor(16, 64, 510, 510, dtype=torch.float32), (64, 1, 3, 3), 2.55),  # KernelBench: depthwise
    ],
)
def test_convolutions_take_about_their_published_time(gpu, x, filters, published_ms):
    seconds = price_convolution(find_gpu(gpu), x, *filters, groups=x.size(1) // filters[1])
    assert 1e3 * seconds == pytest.approx(published_ms, rel=0.4)  # twice the median error of all published shapes


@pytest.mark.parametrize(("dtype", "is_faster"), [(torch.float16, True), (torch.float32, False)])
def test_channels_last_helps_only_tensor_cores(dtype, is_faster):
    images = [make_tensor(32, 64, 56, 56, dtype=dtype, last=last) for last in (False, True)]
    first_s, last_s = (price_convolution(find_gpu("v100"), x, 64, 64, 3, 3) for x in images)
    assert (last_s < first_s) == is_faster


def test_a_transposed_convolution_costs_the_input_gradient_of_an_ordinary_one():
    x = make_tensor(8, 16, 64)
    y = make_tensor(8, 128, 32)
    weight = make_tensor(128, 16, 2)
    gpu = find_gpu("a100")
    backward = aten.convolution_backward, y, x, weight, None, [2], [0], [1], False, [0], 1
    transposed_s = price(gpu, aten.convolution, y, weight, None, [2], [0], [1], True, [0], 1)
    assert transposed_s == price(gpu, *backward, [True, False, False]) < price(gpu, *backward, [True, True, False])


@pytest.mark.parametrize(
    ("channels", "last", "published_passes"), [(8, False, 50.2), (64, False, 7.4), (64, True, 3.2)]
)
def test_batch_norm_of_few_channels_leaves_the_gpu_idle(channels, last, published_passes):
    gpu = find_gpu("a100_40gb")
    x = make_tensor(8, channels, 64, 64, 64, last=last)
    seconds = gpu.operator_s(aten.native_batch_norm.default, (x, None, None, None, None, True, 0.1, 1e-5), {}, (x,))
    passes = seconds * gpu.memory_bytes_per_s / x.nbytes
    assert passes == pytest.approx(published_passes, rel=0.1)  # code-snippet, whose batch sizes differ by as much


def test_pooling_pays_for_each_element_of_its_windows():
    x = make_tensor(32, 64, 512, 512, dtype=torch.float32)
    seconds = price(find_gpu("h100"), aten.max_pool2d_with_indices, x, [4], [1], [1])
    assert seconds == pytest.approx(10.8e-3, rel=0.2)  # KernelBench; its bytes take a quarter of that


def test_a_gpu_without_bfloat16_prices_it_as_the_chosen_precision():
    x = make_tensor(2**20, dtype=torch.bfloat16)
    with pytest.raises(UserError, match=r"bfloat16.*hardware\.compute\.matmul_precision"):
        price(find_gpu("v100"), aten.relu, x)
    chosen = find_gpu("v100", "hardware.compute.matmul_precision=float16")
    assert price(chosen, aten.relu, x) == price(find_gpu("v100"), aten.relu, x.half())


@pytest.mark.parametrize(("name", "count"), [("resnet50", 25_557_032), ("vgg16", 138_357_544)])
def test_the_models_have_as_many_parameters_as_torchvisions(name, count):
    model = unchecked(f"problem={name}").problem.build_model(torch.device("meta"), 0)
    assert sum(each.numel() for each in model.parameters()) == count


@pytest.mark.parametrize(("hosts", "payloads"), [(2, 1), (4, 2 * 31 / 32)])
def test_an_all_reduce_sends_through_one_card_of_each_host(hosts, payloads):
    hardware = unchecked("hardware=sim_gpu_ethernet").hardware
    wires = hardware.network.wires(8 * hosts)
    card = wires.names.index("host1.up")
    plan = hardware.protocol.plan("all_reduce", hardware.network.hosts(8 * hosts), 1e8, 0, None)
    sent = [step.payload_bytes @ (wires.route(step.sources, step.destinations) == card) for step in plan.steps()]
    assert np.sum(sent) == pytest.approx(payloads * 1e8)


@pytest.mark.parametrize(("tcp", "reached"), [("3.125e9", 3.125e9 / 2), ("null", 3.125e9)])
def test_tcp_adds_to_the_time_on_the_wire(tcp, reached):
    network = unchecked("hardware=sim_gpu_ethernet", f"hardware.network.tcp_bytes_per_s={tcp}").hardware.network
    assert network.wires(9).bandwidth_bytes_per_s[-4:] == pytest.approx([reached] * 4)


@pytest.mark.slow
def test_one_simulated_rank_predicts_what_all_ranks_on_shared_cards_do():
    settings = *TINY, "algorithm=all_reduce", "hardware=sim_gpu_ethernet", "hardware.num_workers=6"
    settings += "hardware.network.devices_per_host=2", "problem.classes=20000"
    one, every = (execution(*settings, f"hardware.collapse={each}").metrics for each in ("auto", "none"))
    assert one["predicted/step_s"] == pytest.approx(every["predicted/step_s"], rel=1e-6)


@pytest.mark.slow
def test_resnet50_on_an_a100_takes_its_published_step():
    row = next(row for row in read_table(TABLE) if "channels_last" in row)
    assert abs(predict_step(row, given_one_gpu=False).error) < 0.15  # the target for convolutional networks


def test_the_benchmark_counts_rankings_but_no_ties():
    times = {"all_reduce": (2.0, 1.0), "servers": (1.0, 1.1), "gossip": (1.05, 0.9)}
    found = summarize_steps([Step({"host_gbps": "25", "family": name}, *each) for name, each in times.items()])
    assert (found["rankings"], found["rankings_kept"], found["ethernet"]["worst"]) == (2, 1, -0.5)
