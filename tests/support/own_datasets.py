"""Datasets as users write them, for `problem=custom`: some augment, and some misbehave."""

import os
import random
import signal
import time
import weakref
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.utils.data import IterableDataset, default_collate

SIZE, FEATURES, BAD = 48, 4, 37


def network(dropout=0.2):
    return nn.Sequential(nn.Linear(FEATURES, 6), nn.Tanh(), nn.Dropout(dropout), nn.Linear(6, 3))


def custom(dataset, dropout=0.2, **arguments):
    """Return the overrides of a problem with a dataset of this module."""
    given = "".join(f",{name}:{value}" for name, value in arguments.items())
    model = f"+problem.model={{_target_:own_datasets.network,dropout:{dropout}}}"
    data = f"+problem.dataset={{_target_:own_datasets.{dataset}{given}}}"
    loss = "+problem.loss={_target_:torch.nn.CrossEntropyLoss}"
    return ["problem=custom", model, data, loss, "problem.dtype=float64", "problem.minibatch_size=4"]


class Plain:
    def __init__(self):
        self.rows = np.random.default_rng(0).normal(size=(SIZE, FEATURES))

    def __len__(self):
        return SIZE

    def __getitem__(self, index):
        return self.rows[index], index % 3


class Augmented(Plain):
    """It draws from the three global generators, and from one of its own."""

    def __init__(self):
        super().__init__()
        self.own = np.random.default_rng(1)

    def __getitem__(self, index):
        noise = torch.randn(FEATURES).numpy() + np.random.randn() + random.gauss() + self.own.normal()
        return self.rows[index] + 0.1 * noise, index % 3


class Padded(Plain):
    def __getitem__(self, index):
        return self.rows[index], index % 3 if index % 5 else -100


class PaddedOnGpus(Plain):
    """The inspection before a run sees none of its ignored labels."""

    def __len__(self):
        return 10_000

    def __getitem__(self, index):
        return self.rows[index % SIZE], -100 if index % 5 == 1 and torch.distributed.is_initialized() else index % 3


class Seeking(Plain):
    """It reads on in a file that it opens once, and takes its time between the seek and the read."""

    def __init__(self, path):
        self.file = open(path, "rb", buffering=0)  # noqa: SIM115
        weakref.finalize(self, self.file.close)

    def __getitem__(self, index):
        self.file.seek(8 * FEATURES * index)
        time.sleep(0.001)
        return np.frombuffer(self.file.read(8 * FEATURES)), index % 3


class InLoaders(Plain):
    """In a loader process it notes the process's id in a folder, and does something with sample `BAD`."""

    def __init__(self, folder, act="nothing"):
        super().__init__()
        self.folder, self.act, self.maker = Path(folder), act, os.getpid()

    def __getitem__(self, index):
        if os.getpid() != self.maker:
            (self.folder / str(os.getpid())).touch()
            acts = {
                "nothing": lambda: None,
                "raise": lambda: 1 / 0,
                "crash": lambda: os.kill(os.getpid(), signal.SIGKILL),
                "hang": lambda: time.sleep(1000),
                "kill_worker": lambda: (os.kill(self.maker, signal.SIGKILL), time.sleep(1000)),
            }
            acts[self.act if index == BAD else "nothing"]()
        return super().__getitem__(index)


class Slow(Plain):
    def __getitem__(self, index):
        time.sleep(0.002)
        return super().__getitem__(index)


class Flowing(IterableDataset):
    def __iter__(self):
        return iter(Augmented()[index] for index in range(SIZE))


def noisy_collate(samples):
    inputs, labels = default_collate(samples)
    return inputs + 0.1 * torch.randn_like(inputs), labels
