"""Streams that divide themselves as users write them, and functions that read their shares without a run."""

import itertools
import os
import random

import torch.distributed as dist
from own_streams import sample
from torch.utils.data import IterableDataset, get_worker_info

from harness.problems.streams.part import Part
from harness.problems.streams.share import StreamShare

FILES = [range(0, 7), range(7, 12), range(12, 21), range(21, 24), range(24, 30)]


def of_rank(files):
    return files[dist.get_rank() :: dist.get_world_size()]


def of_loader(files):
    info = get_worker_info()
    return files[info.id :: info.num_workers] if info else files


class Files(IterableDataset):
    """It divides unequal files among ranks and loaders."""

    def choose_files(self):
        return of_loader(of_rank(FILES))

    def __iter__(self):
        for file in self.choose_files():
            yield from file


class OnlyLoaders(Files):
    def choose_files(self):
        return of_loader(FILES)


class ByEnvironment(Files):
    def choose_files(self):
        return FILES[int(os.environ["RANK"]) :: int(os.environ["WORLD_SIZE"])]


class Shuffled(Files):
    """It shuffles before it splits, by the global generator."""

    def choose_files(self):
        return of_loader(of_rank(random.sample(FILES, len(FILES))))


class WithEpochs(Shuffled):
    def set_epoch(self, epoch):
        self.epoch = epoch


class OwnGenerator(Files):
    def __init__(self):
        self.generator = random.Random(1)

    def choose_files(self):
        return of_loader(of_rank(self.generator.sample(FILES, len(FILES))))


class Stateful(Shuffled):
    """It augments its samples by a random fraction, and counts them in `reads`."""

    offset = 0
    reads = 0

    def __iter__(self):
        for number in [*super().__iter__()][self.offset :]:
            self.offset += 1
            Stateful.reads += 1
            yield number + random.random()
        self.offset = 0

    def state_dict(self):
        return {"offset": self.offset}

    def load_state_dict(self, state):
        self.offset = state["offset"]


class CountsEpochs(Files):
    """It begins its next epoch in `__iter__`, unless a state has been loaded."""

    epoch = 0
    offset = 0
    is_loaded = False

    def __iter__(self):
        if not self.is_loaded:
            self.epoch += 1
            self.offset = 0
        self.is_loaded = False
        for number in [*super().__iter__()][self.offset :]:
            self.offset += 1
            yield number + self.epoch / 100

    def state_dict(self):
        return {"epoch": self.epoch, "offset": self.offset}

    def load_state_dict(self, state):
        vars(self).update(state, is_loaded=True)


class StatefulIterator(Files):
    class Left(list):
        def __next__(self):
            if not self:
                raise StopIteration
            return self.pop(0)

        def state_dict(self):
            return {"left": [*self]}

        def load_state_dict(self, state):
            self[:] = state["left"]

    def __iter__(self):
        return self.Left(super().__iter__())


class Unseeded(ByEnvironment):
    def __iter__(self):
        numbers = [*super().__iter__()]
        random.Random().shuffle(numbers)
        return iter(numbers)


class Samples(Files):
    def __iter__(self):
        return map(sample, super().__iter__())


class UnseededSamples(Unseeded):
    def __iter__(self):
        return map(sample, super().__iter__())


class StatefulSamples(Stateful):
    def __iter__(self):
        return ((sample(number)[0], int(number) % 4) for number in super().__iter__())


class Gap(Samples):
    def choose_files(self):
        return [] if dist.get_rank() == 1 else super().choose_files()


class ShuffledByRank(IterableDataset):
    """It takes another seed on each rank for a division."""

    def __iter__(self):
        return map(sample, random.Random(dist.get_rank()).sample(range(400), 400))


class DividedAfterShuffleByRank(IterableDataset):
    def __iter__(self):
        return map(sample, of_rank(random.Random(dist.get_rank()).sample(range(400), 400)))


class EndlessAfterShuffleByRank(DividedAfterShuffleByRank):
    def __iter__(self):
        return itertools.cycle(super().__iter__())


class NewSharesInEachRound(IterableDataset):
    def __iter__(self):
        for number in itertools.count():
            yield from map(sample, of_rank(random.Random(number).sample(range(400), 400)))


class UnseededOrderOfRank(IterableDataset):
    def __iter__(self):
        return map(sample, random.Random(f"{dist.get_rank()} {os.urandom(8)}").sample(range(400), 400))


class DrawnWithReplacement(IterableDataset):
    def __iter__(self):
        return map(sample, random.Random(dist.get_rank()).choices(range(4000), k=400))


class EachTwice(IterableDataset):
    def __iter__(self):
        return map(sample, of_rank([(number + 1) // 2 for number in range(400)]))


class UnseededLater(IterableDataset):
    def __iter__(self):
        return map(sample, [*range(40), *random.Random().sample(range(40, 400), 360)])


def open_share(stream, index, shares=2, loaders=0, batch_size=3):
    division = stream.divide(shares, shares, loaders)
    parts = [Part(stream.source, division, index, loader) for loader in range(max(1, division.loaders))]
    return StreamShare(parts, stream.field, division, index, batch_size, kept=1, saves=True)


def read_first_pass(share):
    samples = []
    while share.pass_samples is None:
        samples += share.read([len(samples)])
    return samples[: share.pass_samples]


def read_with_resumes(stream, stops, **how):
    """Return the samples of share 1, which is saved and opened anew at each of these positions."""
    samples = []
    state = open_share(stream, 1, **how).state_dict()
    for stop in stops:
        share = open_share(stream, 1, **how)
        share.load_state_dict(state)
        samples += share.read(range(len(samples), stop))
        state = share.state_dict()
    return samples
