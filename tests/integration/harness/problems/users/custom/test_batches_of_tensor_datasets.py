"""A `TensorDataset` is read by whole batches, which equal the stacked samples."""

import pytest
import torch
from torch.utils.data import TensorDataset

from harness.problems.users.custom.batches import Batches


@pytest.mark.parametrize(
    ("inputs", "target", "has_own_loss"), [((), None, False), ((3, 0), 1, False), ((), None, True), ((1,), 0, True)]
)
def test_whole_batches_equal_stacked_samples(inputs, target, has_own_loss):
    images = torch.arange(60.0).view(5, 3, 2, 2).contiguous(memory_format=torch.channels_last)
    numbers = torch.arange(5)
    dataset = TensorDataset(images, numbers.int(), numbers > 2, numbers.byte())
    settings = "problem.dataset", None, inputs, target, torch.float64, has_own_loss
    whole = Batches(dataset, *settings)
    stacked = Batches([*dataset], *settings)
    assert whole.columns and not stacked.columns
    torch.testing.assert_close(whole.read([4, 0, 4]), stacked.read([4, 0, 4]), rtol=0, atol=0, check_stride=True)
