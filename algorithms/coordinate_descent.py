"""Coordinate descent on regularised linear models, in the dual or in the primal.

    dual     for sample i:   move a_i to the maximum of the dual along it;  w <- w + change * x_i
    primal   for feature j:  w_j <- w_j - g_j / L_j;  margins <- margins + change * column j

Here a_i is the dual variable of sample x_i, and the margins are the products x_i . w. Along feature j, g_j is the
derivative and L_j bounds the curvature. `harness/kernels/coordinate_descent.py` has the exact steps and citations.

Dual coordinate descent, on weights that all workers share, is PASSCoDe (Hsieh, Yu, Dhillon, ICML 2015), whose three
variants are ways of locking: PASSCoDe-Wild is `none`, -Atomic is `atomic`, -Lock is `per_coordinate`. Deviation: the
paper's -Lock holds the locks of w while it reads, too; ours only while it writes (`global_spin` locks both). Without
locks additions to w are lost, so that w is no longer the sum of a_i x_i: the paper shows that the problem that is then
solved has a perturbed regulariser. On small dense problems `none` can therefore end 1e-4 (relative) above the optimum.

In both methods an epoch is a pass over all nonzeros. The primal method maps the n samples to the d features: the i-th
sample that is drawn stands for the features from floor(i d / n) up to, but excluding, floor((i + 1) d / n).
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import ClassVar, override

import numpy as np
import torch

from algorithms.flat import flat_parameters
from algorithms.parts.shared_memory.full_gradient import linear_kernel
from algorithms.parts.shared_memory.kernel_loop import can_compile_loop, run_kernel
from algorithms.parts.shared_memory.replicas import UnsharedModel
from harness.core.contract.kernel_job import Chunk
from harness.kernels.coordinate_descent import CURVATURE, DualKernel, PrimalKernel
from harness.kernels.sparse_linear import SparseLinearKernel
from twinclock import Preflight, Problem, SharedModelAlgorithm, Suggestion, UserError, Worker, require


@dataclass(frozen=True)
class DualCoordinateDescent(SharedModelAlgorithm):
    """Workers maximise the dual along one sample after the other, and share the weights.

    `learning_rate` is the fraction of the exact step to the maximum, in (0, 1].
    """

    is_sgd: ClassVar[bool] = False
    starts_from_zeros: ClassVar[bool] = True
    instead_on_gpus: ClassVar[str] = "svrg"
    why_full: ClassVar[str] = "errors of rounding would never be corrected"  # why `precision` must be "full"
    why_summed: ClassVar[str] = "dual variables are not averaged"  # why `merge` must not be "average"
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        linear = linear_kernel(problem)
        start = torch.zeros_like(flat_parameters(problem.build_model(worker.device, worker.seed)))
        replica = self.replica(worker, problem, start)
        dual = worker.memory.shared("dual", torch.zeros_like(linear.labels))
        kernel = DualKernel(linear, dual)
        worker.state.track(replica=replica)
        if worker.rank == 0:
            worker.state.track(dual=dual)
        run_kernel(kernel, worker, replica, partial(self.step, worker))  # `step` returns the current learning rate

    @override
    def warm_up(self, problem: Problem) -> None:
        linear = linear_kernel(problem)
        weights, access = self.example(problem)  # stand-ins with the types for which the kernel is compiled
        DualKernel(linear, torch.zeros_like(linear.labels)).warm_up(weights, access)

    @override
    def suggest_defaults(self, problem: Problem) -> list[Suggestion]:
        if getattr(problem, "l2", None) != 0:
            return []
        return [Suggestion("problem.l2", 1e-6, "the algorithm solves the dual of a regularised problem")]

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        _check_settings(self, problem)
        rule = f"must be > 0 (such as 1e-4) with algorithm={DualKernel.name}, the dual of a regularised problem"
        l2 = linear_kernel(problem).l2
        require(l2 > 0, "problem.l2", rule, l2)
        return super().preflight(problem, num_workers, epochs)


@dataclass(frozen=True)
class CoordinateDescent(SharedModelAlgorithm):
    """Workers minimise along one feature after the other, and share the margins.

    `learning_rate` is the fraction of the safe step 1 / L_j, in (0, 1].
    """

    is_sgd: ClassVar[bool] = False
    starts_from_zeros: ClassVar[bool] = True
    instead_on_gpus: ClassVar[str] = "svrg"
    why_full: ClassVar[str] = "errors of rounding would never be corrected"
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        linear = linear_kernel(problem)
        start = torch.zeros_like(flat_parameters(problem.build_model(worker.device, worker.seed)))
        weights = worker.memory.shared("weights", start)
        margins = worker.memory.shared("margins", torch.zeros_like(linear.labels))
        kernel = PrimalKernel(linear, weights)
        access = self.access(worker, kernel)  # how the kernel locks and writes shared values
        if worker.rank == 0:
            worker.state.track(weights=weights, margins=margins)
        # If possible, the loop at the end of this method runs in native code. There is no replica to merge.
        if can_compile_loop(kernel, worker, UnsharedModel(worker, weights), self.step):
            with worker.kernels.timing_only_kernels():
                for _ in worker.state.intervals():  # a checkpoint may be saved between two intervals
                    worker.kernels.run_all(kernel, margins, self._draw_features(worker, problem), access, weights)
            return
        for chunk in self._draw_features(worker, problem):
            worker.kernels.run(kernel, margins, chunk.indices, chunk.learning_rate, access)
            worker.observe(weights, chunk.samples, chunk.updates)

    def _draw_features(self, worker: Worker, problem: Problem) -> Iterator[Chunk]:
        """Yield, for each chunk of samples that this worker draws, the features that those samples stand for."""
        num_features = linear_kernel(problem).num_coordinates
        for samples in worker.batches(problem, worker.kernels.chunk_size):
            assert isinstance(samples, torch.Tensor)  # workers share memory, so no rows are sent
            features = features_of(samples, problem.num_samples, num_features)
            yield Chunk(features, self.step(worker), len(samples), updates=len(features))

    @override
    def warm_up(self, problem: Problem) -> None:
        linear = linear_kernel(problem)
        weights, access = self.example(problem)
        assert isinstance(weights, torch.Tensor)
        PrimalKernel(linear, weights).warm_up(torch.zeros_like(linear.labels), access)

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        _check_settings(self, problem, svm_overrides="`problem=svm problem.squared=true`")
        if linear_kernel(problem).loss_code not in CURVATURE:  # only smooth losses have a bound on their curvature
            fix = f"set problem.squared=true, or use algorithm={DualKernel.name}"
            raise UserError(f"algorithm={PrimalKernel.name} needs a smooth loss, unlike the hinge loss: {fix}")
        rule = "must be shared: workers share the margins, which cannot be replicated"
        require(self.sharing == "shared", "algorithm.sharing", rule, self.sharing)
        return super().preflight(problem, num_workers, epochs)


def features_of(samples: torch.Tensor, num_samples: int, num_features: int) -> torch.Tensor:
    """Return the indices of the features that these sample indices stand for, int32. An epoch has each feature once.

    >>> features_of(torch.tensor([2, 0, 1], dtype=torch.int32), 3, 7)
    tensor([4, 5, 6, 0, 1, 2, 3], dtype=torch.int32)
    """
    numbers = samples.numpy().astype(np.int64)
    starts = numbers * num_features // num_samples  # the first feature of each sample
    counts = (numbers + 1) * num_features // num_samples - starts
    offsets = counts.cumsum() - counts  # where each sample's features begin in the result
    features = np.repeat(starts - offsets, counts) + np.arange(counts.sum())  # joins all range(start, start + count)
    return torch.from_numpy(features.astype(np.int32))


def _check_settings(algorithm: SharedModelAlgorithm, problem: Problem, svm_overrides: str = "problem=svm") -> None:
    """Refuse what neither method supports. `svm_overrides` is what a user must type to train an SVM with this one."""
    if not isinstance(problem.kernel, SparseLinearKernel):
        fix = f"use problem=logistic_regression, problem=least_squares or {svm_overrides}, or algorithm=hogwild"
        raise UserError(f"coordinate descent needs a linear model on rows: {fix}")
    rule = "must be as_given: coordinate descent runs a kernel of its own"
    require(algorithm.layout == "as_given", "algorithm.layout", rule, algorithm.layout)
    step = algorithm.learning_rate
    size = algorithm.batch_size
    require(step <= 1, "algorithm.learning_rate", "must be in (0, 1]: it is a fraction of the exact step", step)
    require(size == 1, "algorithm.batch_size", "must be 1: coordinates are visited one by one", size)
