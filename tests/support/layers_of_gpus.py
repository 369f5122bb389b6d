"""Users' models with the layers for which torch calls other operators on a GPU, and data for them."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.checkpoint import checkpoint
from torch.utils.data import TensorDataset

WIDTH, POSITIONS, CLASSES, SAMPLES = 32, 8, 5, 96


def sequences(is_padded=False):
    """Return sequences with a label for each position. With `is_padded`, a random part of the labels is ignored."""
    generator = torch.Generator().manual_seed(0)
    inputs = torch.randn(SAMPLES, POSITIONS, WIDTH, generator=generator)
    labels = inputs[..., :CLASSES].argmax(-1)
    if is_padded:
        labels[torch.rand(labels.shape, generator=generator) < 0.3] = -100
    return TensorDataset(inputs, labels)


class Attention(nn.Module):
    def __init__(self, dropout):
        super().__init__()
        self.norm = nn.RMSNorm(WIDTH)
        self.qkv = nn.Linear(WIDTH, 3 * WIDTH)
        self.dropout = dropout

    def forward(self, inputs):
        heads = self.qkv(self.norm(inputs)).unflatten(-1, (3, 2, -1)).permute(2, 0, 3, 1, 4)
        dropout = self.dropout if self.training else 0.0
        mixed = functional.scaled_dot_product_attention(*heads, dropout_p=dropout, is_causal=True)
        return inputs + functional.dropout(mixed.transpose(1, 2).flatten(2), dropout)


class Recomputed(Attention):
    def forward(self, inputs):
        return checkpoint(super().forward, inputs, use_reentrant=False)


class Convolution(nn.Sequential):
    def __init__(self, dropout):
        super().__init__(nn.Conv2d(1, 4, 3, padding=1), nn.BatchNorm2d(4), nn.ReLU(), nn.Dropout(dropout))

    def forward(self, inputs):
        return inputs + super().forward(inputs[:, None]).mean(1)


class Lstm(nn.Module):
    def __init__(self, dropout):
        super().__init__()
        self.cells = nn.LSTM(WIDTH, WIDTH, num_layers=2, batch_first=True, dropout=dropout)

    def forward(self, inputs):
        return self.cells(inputs)[0]


class MixedLstm(Lstm):
    """Under autocast, the LSTM gets inputs of 16 bits and has weights of 32."""

    def __init__(self, dropout):
        super().__init__(dropout)
        self.project = nn.Linear(WIDTH, WIDTH)

    def forward(self, inputs):
        with torch.autocast(inputs.device.type, torch.bfloat16):
            return super().forward(self.project(inputs)).float()


class CellLoop(nn.Module):
    def __init__(self, dropout):
        super().__init__()
        self.cell = nn.LSTMCell(WIDTH, WIDTH)

    def forward(self, inputs):
        states = [None]
        for position in inputs.unbind(1):
            states.append(self.cell(position, states[-1]))
        return torch.stack([hidden for hidden, _ in states[1:]], 1)


class Encoder(nn.TransformerEncoderLayer):
    def __init__(self, dropout):
        super().__init__(WIDTH, 2, 2 * WIDTH, dropout, batch_first=True)


class Head(nn.Linear):
    def forward(self, inputs):
        return super().forward(inputs).transpose(1, 2)  # (batch, classes, positions)


def model(layer, dropout=0.0):
    """Return two layers of the class with this name, and a head."""
    return nn.Sequential(globals()[layer](dropout), globals()[layer](dropout), Head(WIDTH, CLASSES))
