"""Deep ensembles: independent models whose predictions are averaged (Lakshminarayanan et al., NIPS 2017, Alg. 1).

    for m in 1 .. M, in parallel:  initialise theta_m at random;  train it on all samples, in an order of its own
    predict with 1/M sum_m p(y | x, theta_m)

Worker r trains members r, r + P, r + 2 P, ..., and takes a step of each in turn. Workers send nothing. All members are
observed together; their predictions are averaged, never their weights. The members do not depend on the number of
workers. Deviations: there are no adversarial examples, and no variance is predicted.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import zip_longest
from typing import ClassVar, override

import numpy as np
import torch

from algorithms.base import Baseline, Takes
from algorithms.flat import flat_parameters
from algorithms.parts.replica.flat import FlatReplica
from harness.state.random_streams import RandomStream
from harness.state.stateful import Stateful
from twinclock import Count, GradientAlgorithm, Optimizer, Preflight, Problem, Schedule, Unfit, Worker

_ORDER = 5_915_587  # a salt that separates this random stream from others with the same seed
_SEEDS = 1_000_000_007  # the distance between the seeds of two members; larger than any run's seed


@dataclass(frozen=True)
class Ensemble(GradientAlgorithm):
    """Train several models independently, and average their predictions.

    Args:
        members: the number of models, M.
        optimizer: updates each member.
        schedule: the learning rate schedule, which advances with the epochs of each member.
    """

    synchronous: ClassVar[bool] = False  # no worker waits for another
    decentralised: ClassVar[bool] = True
    takes: ClassVar[Takes] = "own"
    compared_with: ClassVar[Baseline] = "itself"
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True
    why_no_fake_tensors: ClassVar[str] = "each member's step is that of all_reduce on one worker"

    members: Count
    optimizer: Optimizer
    schedule: Schedule

    @property
    @override
    def max_workers(self) -> int:  # type: ignore[override]
        return self.members

    @override
    def seeds(self, seed: int) -> list[int]:
        return [seed + member * _SEEDS for member in range(self.members)]

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        if type(problem).evaluate_ensemble is Problem.evaluate_ensemble:
            raise Unfit("an ensemble averages predictions, and this problem has no method `evaluate_ensemble`")
        return Preflight(metrics={"ensemble/members": self.members})

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        member_numbers = range(worker.rank, self.members, worker.num_workers)
        members = [Member(self, worker, problem, number) for number in member_numbers]
        weights = torch.stack([flat_parameters(member.model) for member in members])  # (len(members), parameters)
        for member, row in zip(members, weights, strict=True):
            member.bind_weights(row)
        worker.state.track(weights=weights, **{f"member{index}": member for index, member in enumerate(members)})
        has_observed = False
        for _ in worker.state.intervals():
            for batches in zip_longest(*(member.batches() for member in members)):
                pairs = zip(members, batches, strict=True)
                own_batches = [(member, batch) for member, batch in pairs if batch is not None]
                for member, batch in own_batches:
                    member.step(batch)
                worker.observe(weights, sum(len(batch) for _, batch in own_batches), updates=len(own_batches))
                has_observed = True
                if worker.state.is_due():
                    break
        # This worker's members may have finished before the checkpoint, or a tiny budget may leave them no sample.
        if worker.state.is_resumed or not has_observed:
            worker.observe(weights, samples=0, updates=0)


class Member(Stateful):
    """One member of the ensemble, with its optimizer and its own order of samples."""

    stateful = ("_flat_optimizer", "_done", "_random")

    def __init__(self, ensemble: Ensemble, worker: Worker, problem: Problem, member: int) -> None:
        self._ensemble = ensemble
        self._worker = worker
        self._problem = problem
        self._member = member
        self.model = problem.build_model(worker.device, ensemble.seeds(worker.seed)[member])
        first = worker.sampler.budget * member // ensemble.members
        end = worker.sampler.budget * (member + 1) // ensemble.members
        self._samples = end - first  # this member's part of the run's budget
        self._done = 0  # the number of samples that it has trained on
        self._random = RandomStream(worker.seed, _ORDER, member)  # for random layers, such as dropout

    def bind_weights(self, weights: torch.Tensor) -> None:
        """Make the model's parameters views of `weights`, which already holds their initial values."""
        self._replica = FlatReplica(self._ensemble, self._worker, self._problem, module=self.model, weights=weights)
        self._flat_optimizer = self._replica.optimizer

    def batches(self) -> Iterator[torch.Tensor]:
        """Yield this member's remaining batches, shuffled independently. All members get equally many samples."""
        left = self._samples - self._done
        epoch, start = divmod(self._done, self._problem.num_samples)
        while left:
            random = np.random.default_rng([self._worker.seed, _ORDER, self._member, epoch])
            order = random.permutation(self._problem.num_samples).astype(np.int32)[start : start + left]
            yield from self._worker.sampler.batches_of(torch.from_numpy(order), self._ensemble.batch_size)
            left -= len(order)
            epoch += 1
            start = 0

    def step(self, batch: torch.Tensor) -> None:
        """Take a step along the gradient of a batch."""
        with self._problem.traits.drawing_from(self._random):
            self._replica.backward(batch)
        size = self._problem.num_samples
        factor = self._ensemble.schedule.after(self._worker, self._done / size, self._samples / size)
        self._done += len(batch)
        self._replica.step_at(self._ensemble.learning_rate * factor)
