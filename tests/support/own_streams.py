"""Iterable datasets as users write them, and what a plain loop over their DataLoader trains."""

import itertools
import os
import random
from collections import OrderedDict

import numpy as np
import plain_loop
import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import DataLoader, IterableDataset, get_worker_info

GLOBAL_BATCH, STEPS, LEARNING_RATE, LENGTH = 12, 5, 0.1, 24


def sample(number):
    return torch.cos(torch.arange(1, 5).double() * (number + 1)), number % 4


def model():
    return nn.Sequential(OrderedDict(first=nn.Linear(4, 8), tanh=nn.Tanh(), last=nn.Linear(8, 4))).double()


class Endless(IterableDataset):
    def numbers(self):
        return itertools.count()

    def __iter__(self):
        return map(sample, self.numbers())


class Finite(Endless):
    def numbers(self):
        return range(LENGTH)


class Sized(Finite):
    """It has another order in each epoch."""

    def __len__(self):
        return LENGTH

    def set_epoch(self, epoch):
        self.epoch = epoch

    def numbers(self):
        return np.random.default_rng(self.epoch).permutation(LENGTH).tolist()


class OwnGenerator(Endless):
    def __init__(self, seed=3):
        self.generator = random.Random(seed)

    def numbers(self):
        return self.generator.sample(range(LENGTH), LENGTH)


class GlobalGenerators(IterableDataset):
    def __iter__(self):
        while True:
            inputs, label = sample(random.randrange(100))
            yield inputs + torch.randn(4).double() + np.random.rand(), label


class Unlabelled(IterableDataset):
    """The loss ignores some of its samples, so that ranks count different numbers of labels."""

    def __iter__(self):
        for number, (inputs, label) in enumerate(Endless()):
            yield inputs, -100 if number % 5 < 2 else label


class UsedUp(IterableDataset):
    def __init__(self):
        self.samples = iter(Finite())

    def __iter__(self):
        return self.samples


class ByRank(Endless):
    """It shards itself as it is read, by ranks and by the workers of a DataLoader."""

    def numbers(self):
        info = get_worker_info()
        worker, workers = (info.id, info.num_workers) if info else (0, 1)
        for start in itertools.count(0, 8):
            rank, size = (dist.get_rank(), dist.get_world_size()) if dist.is_initialized() else (0, 1)
            yield from range(start + rank * workers + worker, start + 8, size * workers)


class NeedsGroup(Endless):
    def __init__(self):
        dist.barrier()
        self.rank, self.size = dist.get_rank(), dist.get_world_size()

    def numbers(self):
        return itertools.count(self.rank, self.size)


class FileOfRank(Endless):
    def numbers(self):
        return range(100 * dist.get_rank(), 100 * (dist.get_rank() + 1))


class ByEnvironment(Endless):
    def numbers(self):
        return itertools.count(int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"]))


class ByProcess(Endless):
    def numbers(self):
        return itertools.count(os.getpid())


class Broken(Endless):
    def __init__(self, at=37):
        self.at = at

    def numbers(self):
        yield from range(self.at)
        raise OSError("image file is truncated")


class Empty(Endless):
    def numbers(self):
        return ()


def generator():
    yield from Endless()


class Sentences(IterableDataset):
    """Token sequences, whose lengths take turns."""

    def __init__(self, lengths):
        self.lengths = lengths

    def __iter__(self):
        for number, length in enumerate(itertools.cycle(self.lengths)):
            yield {"input_ids": [(number + each) % 4 for each in range(length)], "label": number % 4}


def padded(samples):
    """It changes its samples, as some collators of transformers do."""
    labels = torch.tensor([each.pop("label") for each in samples])
    return nn.utils.rnn.pad_sequence([torch.tensor(each["input_ids"]) for each in samples], True), labels


def by_pytorch(make, steps=STEPS):
    """The weights after a loop over the DataLoader, which begins again when it ends."""
    torch.manual_seed(0)
    initial = model()
    for seed in (torch.manual_seed, np.random.seed, random.seed):
        seed(0)
    stream = make()

    def batches():
        for epoch in itertools.count():
            getattr(stream, "set_epoch", int)(epoch)
            yield from DataLoader(stream, GLOBAL_BATCH, generator=torch.Generator())

    return plain_loop.train(initial, itertools.islice(batches(), steps), "sgd", LEARNING_RATE)
