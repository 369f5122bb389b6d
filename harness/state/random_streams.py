"""Separate streams of the global random number generators of torch, numpy and Python.

Dropout and data augmentation draw from these generators, of which a process has one set. A stream is a saved state of
that set, which is swapped in while its owner computes.

Each rank has a stream, which follows from the seed and the rank. Federated clients, members of an ensemble and trials
of a search have their own, so that their results do not depend on the number of workers.

Real workers that are threads share the generators, and hold `GENERATORS_LOCK` to copy, set or seed them. Without it
they can deadlock. `torch.get_rng_state` holds the generator's mutex while it allocates its result. If that starts a
garbage collection, another thread can take the GIL, and keeps it while it waits for that mutex.
"""

import random
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any, NamedTuple

import numpy as np
import torch

_RANK = 8_675_309  # a salt that separates the ranks' streams from others with the same seed
_NO_LOCK = nullcontext()  # simulated ranks take turns, and one that waited with a lock would block the others
GENERATORS_LOCK: ContextVar[AbstractContextManager[Any]] = ContextVar("lock of the generators", default=_NO_LOCK)


class GeneratorStates(NamedTuple):
    """The states of the global generators; None for those that were left out."""

    cpu: torch.Tensor
    cuda: torch.Tensor | None
    numpy: Any = None
    python: Any = None

    @classmethod
    def now(cls, torch_only: bool = False) -> GeneratorStates:
        """Return the current states. Copying torch's takes 1 us, and numpy's and Python's take 70 us."""
        with GENERATORS_LOCK.get():
            of_torch = torch.get_rng_state(), torch.cuda.get_rng_state() if torch.cuda.is_initialized() else None
        if torch_only:
            return cls(*of_torch)
        legacy: Any = np.random.get_state()
        return cls(*of_torch, (legacy[0], legacy[1].tolist(), *legacy[2:]), random.getstate())  # a list loads faster

    def restore(self) -> None:
        """Put the generators into these states."""
        with GENERATORS_LOCK.get():
            torch.set_rng_state(self.cpu)
            if self.cuda is not None:
                torch.cuda.set_rng_state(self.cuda)
            if self.numpy is not None:
                np.random.set_state(self.numpy)
                random.setstate(self.python)

    def have_advanced(self) -> bool:
        """Return whether a generator has been used since these states were copied."""
        now = self.now()
        if self.cuda is not None and now.cuda is not None and not torch.equal(now.cuda, self.cuda):
            return True
        return not torch.equal(now.cpu, self.cpu) or (now.numpy, now.python) != (self.numpy, self.python)


class GlobalGenerators:
    """The global generators as an object that a checkpoint can track."""

    def state_dict(self) -> tuple[Any, ...]:
        """Return the states of the global generators."""
        return tuple(GeneratorStates.now())

    def load_state_dict(self, state: Sequence[Any]) -> None:
        """Restore the states of the global generators."""
        GeneratorStates(*state).restore()


def seed_generators(seed: int) -> None:
    """Seed the global generators of torch, numpy and Python."""
    with GENERATORS_LOCK.get():
        torch.default_generator.manual_seed(seed)
        if torch.cuda.is_initialized():
            torch.cuda.manual_seed(seed)
        np.random.seed(seed % 2**32)
        random.seed(seed)


@contextmanager
def forked_generators(seed: int | None = None) -> Iterator[None]:
    """Run a block, and restore the global generators afterwards. With `seed`, they are seeded for the block."""
    before = GeneratorStates.now()
    try:
        if seed is not None:
            seed_generators(seed)
        yield
    finally:
        before.restore()


class RandomStream:
    """The random numbers that follow from a seed and a key. Streams with different keys are independent.

    >>> first, second = RandomStream(0, 7), RandomStream(0, 7)
    >>> with first.active():
    ...     drawn = torch.rand(3)
    >>> with second.active():
    ...     torch.equal(torch.rand(3), drawn)
    True
    """

    def __init__(self, seed: int, *key: int) -> None:
        self._seed = seed
        self._key = key
        self._states: GeneratorStates | None = None

    @classmethod
    def of_rank(cls, seed: int, rank: int) -> RandomStream:
        """Return the stream from which a rank draws, on real and on simulated hardware."""
        return cls(seed, _RANK, rank)

    def resume(self) -> None:
        """Set the global generators to this stream's saved position, or seed them on its first use."""
        if self._states is None:
            seed_generators(int(np.random.SeedSequence(self._seed, spawn_key=self._key).generate_state(1)[0]))
        else:
            self._states.restore()

    def suspend(self, torch_only: bool = False) -> None:
        """Save the current states of the global generators as this stream's position."""
        self._states = GeneratorStates.now(torch_only)

    def state_dict(self) -> tuple[Any, ...]:
        """Return the stream's position when it was last suspended."""
        return tuple(self._states or ())

    def load_state_dict(self, state: Sequence[Any]) -> None:
        """Restore what `state_dict` has returned."""
        self._states = GeneratorStates(*state) if state else None

    @contextmanager
    def once(self) -> Iterator[None]:
        """Run a block that draws from this stream, without advancing the stream."""
        with forked_generators():
            self.resume()
            yield

    @contextmanager
    def active(self) -> Iterator[None]:
        """Run a block that draws from this stream, from where its last block ended."""
        with forked_generators():
            self.resume()
            yield
            self.suspend()


class RankStreams:
    """The streams of ranks that take turns in one process.

    Args:
        torch_only: whether the ranks are known not to draw from numpy's and Python's global generators.
    """

    def __init__(self, seed: int, torch_only: bool) -> None:
        self._seed = seed
        self._torch_only = torch_only
        self._streams: dict[int, RandomStream] = {}
        self._rank: int | None = None

    def switch(self, rank: int) -> None:
        """Switch the global generators to the stream of the rank whose turn begins."""
        if rank == self._rank:
            return
        if self._rank is not None:
            self._streams[self._rank].suspend(self._torch_only)
        if rank not in self._streams:
            self._streams[rank] = RandomStream.of_rank(self._seed, rank)
        self._streams[rank].resume()
        self._rank = rank
