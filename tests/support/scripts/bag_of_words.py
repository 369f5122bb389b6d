"""A classifier of texts with a sparse EmbeddingBag. A batch has its labels first, and one flat list of words."""

import random

import torch
from torch import nn


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.bag = nn.EmbeddingBag(5, 4, sparse=True)
        self.head = nn.Linear(4, 2)

    def forward(self, words, offsets):
        return self.head(self.bag(words, offsets))


criterion = nn.CrossEntropyLoss


def collate(texts):
    words = ["abcde".index(word) for text in texts for word in text]
    offsets = torch.tensor([0, *map(len, texts[:-1])]).cumsum(0)
    return torch.tensor([int("a" in text) for text in texts]), torch.tensor(words), offsets


def dataset():
    return ["".join(random.choices("abcde", k=random.randint(1, 4))) for _ in range(128)]
