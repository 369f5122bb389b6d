"""A float32 model that computes a part of its pass in a narrower format takes the steps of a plain loop."""

import pytest
import torch
from own_losses import LOSSES, SAMPLES, SPLITS, Split, by_pytorch, padded, problem_of, tagger, tokens
from own_models import by_twinclock
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from harness.environment.cuda_switches import switched
from harness.environment.torch_private import FakeTensorMode
from harness.errors import UserError
from harness.inspection.rounding import Rounding

FLOAT32, FLOAT16, BFLOAT16 = (torch.finfo(dtype).eps for dtype in (torch.float32, torch.float16, torch.bfloat16))


class Cast(nn.Linear):
    """Computes in bfloat16, unless it is the float64 judge."""

    def forward(self, inputs):
        dtype = torch.bfloat16 if inputs.dtype == torch.float32 else inputs.dtype
        return F.linear(inputs.to(dtype), self.weight.to(dtype), self.bias.to(dtype)).to(inputs.dtype)


class Autocast(nn.Linear):
    def forward(self, inputs):
        with torch.autocast(inputs.device.type, torch.float16):  # this leaves float64 as it is
            return super().forward(inputs).to(inputs.dtype)


class WithPenalty(nn.Module):
    """Also returns a masked mean, whose share of the gradient is below the tolerance for bfloat16."""

    def __init__(self):
        super().__init__()
        self.layers = tagger(Cast(4, 4))

    def forward(self, inputs):
        scores = self.layers(inputs)
        mask = inputs > 3
        return scores, (scores.square().sum(-1) * mask).sum() / mask.sum().clamp(min=1)


def flatten(state):
    return torch.cat([tensor.flatten().double() for tensor in state.values()])


def assert_trains_as_pytorch(split, model, data, loss):
    """The update is that of float64 up to 1 %, which is about the epsilon of bfloat16."""
    trained = flatten(split(by_twinclock, problem_of(model, data, loss, dtype="float32")))
    expected = flatten(by_pytorch(model, data, loss))
    assert (trained - expected).norm() < 0.01 * (expected - flatten(model.state_dict())).norm()


@pytest.mark.slow(except_for=["Cast-sum-all_reduce", "Autocast-masked mean-accumulate"])
@pytest.mark.parametrize(
    ("layer", "loss", "split"),
    [
        (Cast, "sum", "all_reduce"),
        (Autocast, "masked mean", "accumulate"),
        (Autocast, "sum by hand", "fsdp"),
        (Cast, "clamped", "data and pipeline"),
        (Cast, "several", "tensor_parallel"),
    ],
)
def test_the_terms_of_a_loss_are_found_despite_rounding(layer, loss, split):
    assert_trains_as_pytorch(SPLITS[split], tagger(layer(4, 4)), padded(), LOSSES[loss])


def test_a_small_term_inside_the_model_does_not_pass_for_rounding():
    def loss(outputs, labels):
        return tokens(outputs[0], labels) + 0.02 * outputs[1]

    terms = problem_of(WithPenalty(), padded([5, 1, 4, 2, 5, 3] * 6), loss, dtype="float32").loss_terms
    assert terms.in_model and not terms.difference


def test_a_loss_that_cannot_be_split_is_still_noticed():
    def contrastive(scores, labels):
        features = scores.flatten(1)
        return F.cross_entropy(features @ features.roll(1, 1).T, torch.arange(len(labels)))

    assert problem_of(tagger(Cast(4, 4)), padded(), contrastive, dtype="float32").loss_terms.difference


def test_a_count_in_bfloat16_is_not_refused():
    def masked(scores, labels):
        mask = labels != -100
        count = mask.bfloat16().sum() if scores.dtype == torch.float32 else mask.sum()
        return (scores.square().sum(-1) * mask).sum() / count

    inputs = torch.randint(7, (SAMPLES, 64), generator=torch.Generator().manual_seed(0))
    lengths = 64 - torch.arange(SAMPLES) % 5  # bfloat16 counts four samples exactly, and rounds the count of six
    data = TensorDataset(inputs, inputs.masked_fill(torch.arange(64) >= lengths[:, None], -100))
    halves = Split("algorithm=sgd algorithm.accumulate=2", 1, 1)
    assert_trains_as_pytorch(halves, tagger(), data, masked)


def test_a_layer_that_is_stored_in_bfloat16_is_told_to_follow_its_weights():
    layer = nn.Linear(4, 4).bfloat16()
    layer.register_forward_pre_hook(lambda module, inputs: inputs[0].bfloat16())
    with pytest.raises(UserError, match=r"problem.dtype=float32 is the dtype of all weights.*weight\.dtype"):
        _ = problem_of(tagger(layer), padded(), tokens, dtype="float32").num_samples


def find_epsilon(compute):
    with Rounding() as rounding:
        compute()
    return rounding.epsilon


def test_data_that_are_only_stored_in_16_bits_do_not_count():
    data = torch.ones(4, 4, dtype=torch.bfloat16)
    layer = nn.Linear(4, 4)
    assert find_epsilon(lambda: layer((data[[0, 1]] / 2).float())) == FLOAT32
    assert find_epsilon(lambda: layer((data @ data).float())) == BFLOAT16  # as in a frozen backbone
    assert find_epsilon(lambda: layer(data.float()).half()) == FLOAT16


@pytest.mark.parametrize(
    ("tf32", "of_convolution", "of_matmul"),
    [(None, FLOAT16, FLOAT32), (True, FLOAT16, FLOAT16), (False, FLOAT32, FLOAT32)],
)
def test_tf32_has_the_digits_of_float16(tf32, of_convolution, of_matmul):
    with FakeTensorMode(), switched(tf32):
        values = torch.empty(2, 2, 2, device="cuda")
        assert (
            find_epsilon(lambda: torch.ops.aten.convolution(values, values, None, [1], [0], [1], False, [0], 1))
            == of_convolution
        )
        assert find_epsilon(lambda: torch.bmm(values, values)) == of_matmul
