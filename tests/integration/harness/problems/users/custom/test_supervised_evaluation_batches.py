"""A user's model is evaluated in batches as large as its memory and its loss allow."""

import pytest
import torch
from own_losses import problem_of
from torch import nn
from torch.utils.data import TensorDataset

from harness.problems.users.custom.evaluated_sets import EVALUATION_BYTES

SAMPLES = 200
BATCH_SIZE = 8


def evaluate(model):
    """Return the loss of all samples, that of one plain forward pass, and the sizes of the evaluated batches."""
    inputs = torch.randn(SAMPLES, 4, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    labels = (inputs[:, 0] > 0).long()
    problem = problem_of(
        model.double(), TensorDataset(inputs, labels), nn.CrossEntropyLoss(), minibatch_size=BATCH_SIZE
    )
    problem.evaluate(model.eval())  # its dry runs are not counted
    expected = nn.functional.cross_entropy(model(inputs), labels).item()
    sizes = []
    model.register_forward_pre_hook(lambda _, arguments: sizes.append(len(arguments[0])))
    return problem.evaluate(model)["train/loss"], expected, sizes


@pytest.mark.parametrize(("width", "num_batches"), [(4, 1), (2**14, 4)])
def test_batches_grow_until_their_activations_reach_the_limit(width, num_batches):
    loss, expected, sizes = evaluate(nn.Sequential(nn.Linear(4, width), nn.Tanh(), nn.Linear(width, 2)))
    assert loss == pytest.approx(expected, rel=1e-12)
    assert len(sizes) == num_batches
    assert max(sizes) * 2 * width * 8 <= EVALUATION_BYTES


def test_a_model_that_mixes_the_samples_of_a_batch_keeps_its_batch_size():
    *_, sizes = evaluate(nn.Sequential(nn.BatchNorm1d(4, track_running_stats=False), nn.Linear(4, 2)))
    assert set(sizes) == {BATCH_SIZE}
