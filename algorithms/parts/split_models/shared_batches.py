"""Reads the batches of ranks that train on the same samples."""

from collections.abc import Sequence
from contextlib import nullcontext

import torch

from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.state.batch_objects import refuse_objects
from harness.state.random_streams import RandomStream

_AUGMENTATION = 5_551_212  # a salt that separates these random streams from others with the same seed


class BatchReader:
    """Reads batches so that all stages of a pipeline get the same augmented inputs and targets.

    Args:
        replica: the pipeline's coordinate on the data axis; None if one rank holds all stages.
    """

    def __init__(self, problem: Problem, worker: Worker, replica: int | None) -> None:
        self._problem = problem
        self._device = worker.device
        self._stream = None if replica is None else RandomStream(worker.seed, _AUGMENTATION, replica)
        if self._stream is not None:
            worker.state.track_streams(augmentation=self._stream)

    def __call__(self, batch: Samples) -> Sequence[torch.Tensor]:
        """Return the inputs and targets on the worker's device. Call this once for each batch."""
        with self._problem.traits.drawing_from(self._stream) if self._stream else nullcontext():
            rows = self._problem.rows_of(batch)
        refuse_objects(rows)  # the checks before the run have seen only some batches
        return [row.to(self._device) for row in rows]
