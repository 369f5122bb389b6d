"""A recurrent tagger, whose batches are sorted in place, padded and packed."""

import random

import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import rnn


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.words = nn.Embedding(9, 4, padding_idx=0)
        self.lstm = nn.LSTM(4, 3, batch_first=True, bidirectional=True)
        self.tags = nn.Linear(6, 4)

    def forward(self, words, lengths):
        packed = rnn.pack_padded_sequence(self.words(words), lengths, batch_first=True)
        hidden, _ = rnn.pad_packed_sequence(self.lstm(packed)[0], batch_first=True)
        return F.log_softmax(self.tags(hidden), 2)


def criterion(scores, tags):
    tags = tags.view(-1)
    mask = (tags > 0).float()
    return -(scores.view(-1, 4)[range(len(tags)), tags] * mask).sum() / int(mask.sum().item())


def collate(sentences):
    sentences.sort(key=len, reverse=True)
    words = rnn.pad_sequence(sentences, batch_first=True)
    return words, torch.tensor([*map(len, sentences)]), (words + 2) // 3


def dataset():
    return [torch.randint(1, 9, (random.randint(1, 4),)) for _ in range(128)]
