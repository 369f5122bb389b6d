"""A language model with tied weights and a mask in a buffer, which returns its scores and then its loss."""

import torch
from torch import nn
from torch.nn import functional as F


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.table = nn.Embedding(6, 4)
        self.block = nn.TransformerEncoderLayer(4, 2, 8, dropout=0, batch_first=True)
        self.head = nn.Linear(4, 6, bias=False)
        self.table.weight = self.head.weight
        self.register_buffer("mask", nn.Transformer.generate_square_subsequent_mask(3))

    def forward(self, letters, targets=None):
        scores = self.head(self.block(self.table(letters), self.mask)).view(-1, 6)
        return scores, None if targets is None else F.cross_entropy(scores, targets.view(-1), ignore_index=-1)


def dataset():
    text = torch.randint(6, (131,))
    return [(text[start : start + 3], text[start + 1 : start + 4]) for start in range(128)]
