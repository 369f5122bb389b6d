"""A transcriber with a CTC loss. Its outputs have time first, and its targets are joined."""

import random

import torch
from torch import nn


class Net(nn.Conv1d):
    def __init__(self):
        super().__init__(2, 4, 3)

    def forward(self, signals):
        return super().forward(signals).permute(2, 0, 1).log_softmax(2)


class Transcription(nn.CTCLoss):
    def forward(self, scores, targets):
        steps = torch.IntTensor([len(scores)] * scores.size(1))
        return super().forward(scores, targets["letters"], steps, targets["lengths"])


criterion = Transcription


def collate(samples):
    signals, texts = zip(*samples, strict=True)
    return torch.stack(signals), {"letters": torch.cat(texts), "lengths": torch.IntTensor([*map(len, texts)])}


def dataset():
    return [(torch.randn(2, 8), torch.randint(1, 4, (random.randint(1, 3),))) for _ in range(128)]
