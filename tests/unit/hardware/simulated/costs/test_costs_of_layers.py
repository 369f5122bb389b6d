"""The prices of layers on a simulated CPU follow their work."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace

import pytest
import torch
from layer_cases import Case, list_cases
from simulated_ranks import execute
from torch import nn

from hardware.simulated.costs.compute import Roofline
from hardware.simulated.costs.metering import OperatorMeter
from harness.terminal.guesses import describe_unpriced_operators

FLOPS_PER_S = 1e9
CORE = Roofline("none", False, {"float32": FLOPS_PER_S}, 1e30, 0.0, None)  # only computing takes time


def build_passes(case: Case) -> Callable[[], object]:
    """Return a function that runs a layer forward and backward."""
    layer, arguments = case
    parameters = list(layer.parameters()) if isinstance(layer, nn.Module) else []
    tensors = dict.fromkeys([*arguments, *parameters])  # without duplicates: self-attention gets one input three times
    leaves = [tensor for tensor in tensors if tensor.requires_grad]

    def run_forward() -> torch.Tensor:
        output = layer(*arguments)
        return output[0] if isinstance(output, tuple) else output

    gradient = torch.randn_like(run_forward())
    return lambda: torch.autograd.grad(run_forward(), leaves, gradient)


def price_call(device: Roofline, call: Callable[[], object]) -> tuple[float, Counter[str]]:
    """Return the virtual seconds of a call, and its operators that have no price of their own."""
    charges_s: list[float] = []

    def charge(launch_s: float, run_s: float) -> None:  # the meter calls this for each operator
        charges_s.append(launch_s + run_s)

    meter = OperatorMeter(device, charge, read=lambda: None, free=lambda: False, made=None)
    with meter:
        call()
    return sum(charges_s), meter.unpriced


def price(layer, *shapes, device=CORE):
    """Return the price of a forward and a backward pass, as the flops that take as long."""
    inputs = tuple(torch.randn(shape, requires_grad=True) for shape in shapes)
    return FLOPS_PER_S * price_call(device, build_passes((layer, inputs)))[0]


@pytest.mark.slow
def test_every_common_layer_has_a_price():
    unpriced = {name: price_call(CORE, build_passes(case))[1] for name, case in list_cases().items()}
    assert {name: found for name, found in unpriced.items() if found} == {}


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize(("layers", "directions"), [(1, 1), (2, 2)])
def test_an_lstm_costs_its_matmuls(streams, layers, directions):
    """Each weight costs 2 flops forward and 4 backward at each position. The tolerance is for biases and copies."""
    lstm = nn.LSTM(32, 64, layers, bidirectional=directions == 2)
    weights = sum(each.numel() for each in lstm.parameters())
    assert price(lstm, (10, 4, 32), device=replace(CORE, streams=streams)) == pytest.approx(6 * weights * 40, rel=0.1)


def test_groups_divide_the_flops_of_all_passes_of_a_convolution():
    whole, grouped = (price(nn.Conv2d(128, 128, 3, groups=each, bias=False), (2, 128, 8, 8)) for each in (1, 2))
    assert whole > 3 * 2 * 128 * 128 * 9 * 72 - 1
    assert grouped == pytest.approx(whole / 2, rel=0.1)  # the activations are copied in either case


def test_scalar_kernels_cost_their_steps_on_a_cpu_only():
    images = (2, 4, 16, 16)
    small, large = (price(nn.AvgPool2d(size, 1, size // 2), images) for size in (3, 7))
    assert large > 3 * small > 100 * price(nn.ReLU(), images)
    nearest, bicubic = (price(nn.Upsample(scale_factor=2, mode=mode), images) for mode in ("nearest", "bicubic"))
    assert bicubic > 8 * nearest
    assert price(nn.AvgPool2d(3, 1, 1), images, device=replace(CORE, streams=True)) < small / 100


def test_a_calibrated_price_is_not_added_to_the_count():
    counted = price(nn.MaxPool2d(2), (2, 4, 16, 16))
    calibrated = replace(CORE, operator_byte_s={"max_pool2d_with_indices": 1e-9})
    assert price(nn.MaxPool2d(2), (2, 4, 16, 16), device=calibrated) == counted


def test_a_run_names_the_operators_without_a_price():
    def body(worker):
        torch.linalg.matrix_exp(torch.eye(3)).sort()

    done = execute(body, 2, compute=CORE)
    assert done.metrics["sim/unpriced_operators"] == {"linalg_matrix_exp": 2}
    assert describe_unpriced_operators(done.metrics).endswith(": linalg_matrix_exp")
