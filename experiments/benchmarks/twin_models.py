"""Five models as users write them, and their data, for `twins.py`. No constant of the simulator is fitted to them."""

import torch
from torch import nn
from torch.utils.data import TensorDataset

SAMPLES = 8192
CLASSES = 8


class LastState(nn.Module):
    """A recurrent network that returns its last output."""

    def __init__(self, cells: nn.RNNBase) -> None:
        super().__init__()
        self.cells = cells

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Return the output for the last element of each sequence."""
        return self.cells(inputs)[0][:, -1]  # the cells return their outputs and their final state


def make_conv1d() -> nn.Module:
    """Return strided convolutions of one dimension, with GroupNorm."""
    widths = ((16, 48), (48, 48), (48, 48))  # the input and the output channels of each block
    blocks = [nn.Sequential(nn.Conv1d(ins, outs, 5, 2, 2), nn.GroupNorm(4, outs), nn.GELU()) for ins, outs in widths]
    return nn.Sequential(*blocks, nn.Sequential(nn.Flatten(), nn.Linear(48 * 8, CLASSES)))


def make_wide_mlp() -> nn.Module:
    """Return a multilayer perceptron of 0.8 million parameters."""
    first = nn.Sequential(nn.Flatten(), nn.Linear(16 * 64, 512), nn.ReLU())
    return nn.Sequential(first, nn.Sequential(nn.Linear(512, 512), nn.ReLU()), nn.Linear(512, CLASSES))


def make_lstm() -> nn.Module:
    """Return an LSTM of one layer, with a linear head."""
    return nn.Sequential(LastState(nn.LSTM(64, 96, batch_first=True)), nn.Linear(96, CLASSES))


def make_transformer() -> nn.Module:
    """Return two encoder layers with dropout, and a linear head."""
    layers = [nn.TransformerEncoderLayer(64, 4, 128, batch_first=True) for _ in range(2)]
    return nn.Sequential(*layers, nn.Sequential(nn.Flatten(), nn.Linear(16 * 64, CLASSES)))


def make_conv2d() -> nn.Module:
    """Return convolutions of two dimensions, with BatchNorm and max pooling."""
    widths = ((4, 16), (16, 32))  # the input and the output channels of each block
    blocks = [
        nn.Sequential(nn.Conv2d(ins, outs, 3, padding=1), nn.BatchNorm2d(outs), nn.ReLU(), nn.MaxPool2d(2))
        for ins, outs in widths
    ]
    images = nn.Sequential(nn.Flatten(), nn.Unflatten(1, (4, 16, 16)))
    return nn.Sequential(images, *blocks, nn.Sequential(nn.Flatten(), nn.Linear(32 * 16, CLASSES)))


def make_dataset() -> TensorDataset:
    """Return random inputs of the shape (16, 64). The class is the argmax of the last row's first 8 elements."""
    inputs = torch.randn(SAMPLES, 16, 64, generator=torch.Generator().manual_seed(0))
    return TensorDataset(inputs, inputs[:, -1, :CLASSES].argmax(dim=1))
