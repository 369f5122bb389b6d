"""The half of a problem that describes its training set, and knows nothing of the model."""

import math
from abc import ABC, abstractmethod
from contextlib import nullcontext
from dataclasses import fields, is_dataclass, replace
from functools import cached_property
from typing import Any, ClassVar, Self

import numpy as np
import torch

from harness.data_files.user_names import format_user
from harness.problems.batch import Layout
from harness.state.random_streams import RandomStream, forked_generators
from twinclock_imports.users_modules import is_ours
lazy from harness.problems.streams.stream import Stream

INSPECTED_SAMPLES = 4096  # the most samples whose labels are inspected before a run


class ProblemData(ABC):
    """A base class of `Problem`, which has the size of the training set, its rows, its labels and its users."""

    loss_reads: ClassVar[tuple[str, ...]] = ()  # names of the cached tensors that `loss` reads; `to` moves them

    @property
    @abstractmethod
    def num_samples(self) -> int:
        """The size of the training set, which is one epoch."""

    @property
    def knows_epoch(self) -> bool:
        """Whether `num_samples` counts the problem's data. A prediction reports the time of an epoch only then."""
        return True

    @cached_property
    def training_stream(self) -> Stream | None:
        """The training set if it is iterable-only, else None. Indices are then stream positions, across epochs."""
        return None

    @property
    def tokens_per_sample(self) -> int | None:
        """The number of tokens per sample, over which the loss is averaged; None if samples are not text."""
        return None

    def samples_with(self, tokens: float) -> int | None:
        """Return the number of samples that together hold `tokens` tokens, rounded up; None if that is unknown."""
        return math.ceil(tokens / self.tokens_per_sample) if self.tokens_per_sample else None

    def data_version(self) -> str:
        """Return a string that identifies the data beyond the settings, such as the time stamps of files.

        Only runs on the same version share a baseline.
        """
        return ""

    @property
    def _inert_settings(self) -> tuple[str, ...]:
        """The names of the settings for reading files (`reading_option`) that have no effect in this problem."""
        return ()

    @property
    def _loads_quickly(self) -> bool:
        """Whether the training set is known to load so quickly that `result.model` may load it for a check."""
        return False

    def samples_to_inspect(self) -> torch.Tensor:
        """Return the samples whose labels are inspected before a run, in order. Dry runs take the first four."""
        count = min(self._num_at_hand, INSPECTED_SAMPLES)
        order = torch.randperm(count, generator=torch.Generator().manual_seed(0))
        return order * self._num_at_hand // count  # spreads them evenly over the samples

    @property
    def _num_at_hand(self) -> int:
        """The number of samples that a check may read. Of a stream, these are only the first."""
        return self.num_samples if self.training_stream is None else len(self.training_stream)

    def _pick_first(self, count: int) -> torch.Tensor:
        """Return the indices of a batch for a check. As in a DataLoader's, none repeats if there are enough samples."""
        return torch.arange(count, dtype=torch.int32) % self._num_at_hand

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the rows of a batch: all data that `loss` needs, with samples along each tensor's first dimension.

        Loader processes read these rows ahead, and data servers send them. The indices are on the CPU, unless a worker
        gathers from `loss_reads` on its GPU. If rows differ in length, data servers need `layout` and `part` too.
        """
        raise NotImplementedError(f"{type(self).__name__} has no method `gather`")

    @property
    def has_rows(self) -> bool:
        """Whether the problem has a method `gather`."""
        return type(self).gather is not ProblemData.gather

    @property
    def _has_collate_fn(self) -> bool:
        """Whether a user's function makes the batches, to which checks must pass at least two samples."""
        return False

    @property
    def may_augment(self) -> bool:
        """Whether `gather` may draw from the global generators."""
        return not is_ours(type(self).gather.__module__)

    def read(self, samples: torch.Tensor, stream: RandomStream | None) -> tuple[torch.Tensor, ...]:
        """Return `gather(samples)`, drawing any augmentation from `stream`, so that all processes get the same rows."""
        if stream is None:
            return self.gather(samples)
        with stream.once(), torch.autocast("cpu", enabled=False) if torch.is_autocast_enabled("cpu") else nullcontext():
            return self.gather(samples)

    def for_loaders(self) -> Self:
        """Return the problem with its data loaded, which loader processes then share."""
        _ = self.num_samples  # loads the data
        return self

    def layout(self, samples: torch.Tensor) -> Layout:
        """Return the shapes and dtypes of `gather(samples)`, without reading these rows."""
        return [((len(samples), *row.shape[1:]), row.dtype) for row in self._first_row]

    def part(self, rows: tuple[torch.Tensor, ...], start: int, stop: int) -> tuple[torch.Tensor, ...]:
        """Return the rows of samples start .. stop - 1 of a batch."""
        return tuple(row[start:stop] for row in rows)

    @cached_property
    def _first_row(self) -> tuple[torch.Tensor, ...]:
        with forked_generators():  # augmentation must not draw from a rank's random stream here
            return self.gather(torch.zeros(1, dtype=torch.int32))

    def _data_on(self, device: torch.device) -> dict[str, Any]:
        if self.has_rows:
            self._first_row  # noqa: B018 - cached while the data are on the CPU
        return {name: _move_tensors(getattr(self, name), device) for name in self.loss_reads}

    @cached_property
    def labels(self) -> torch.Tensor | None:
        """The labels of all training samples, shape (samples,), by which data can be split unevenly; None if none."""
        return None

    @cached_property
    def user_of_sample(self) -> np.ndarray | None:
        """The user that each training sample comes from, as numbers or texts, shape (samples,); None if unknown.

        A sample without a user has "", None or NaN, and cannot be split by user.
        """
        return None

    def list_training_users(self) -> list[str]:
        """Return the id of each distinct value of `user_of_sample`, in the order of `numpy.unique`."""
        assert self.user_of_sample is not None
        return list(map(format_user, np.unique(self.user_of_sample).tolist()))

    def list_all_users(self) -> list[str]:
        """Return the ids of the training users, and of those whose samples the problem itself has held out."""
        return self.list_training_users()


def _move_tensors(value: Any, device: torch.device) -> Any:
    """Move a tensor, or the tensors in a tuple or dataclass, to a device. Other values are returned unchanged."""
    if isinstance(value, tuple):
        return tuple(_move_tensors(part, device) for part in value)
    if is_dataclass(value) and not isinstance(value, type):
        moved = {field.name: _move_tensors(getattr(value, field.name), device) for field in fields(value)}
        return replace(value, **moved)
    return value.to(device) if isinstance(value, torch.Tensor) else value
