"""Stochastic gradient Langevin dynamics (Welling and Teh, ICML 2011, equation 4), on a model that workers share.

    w <- w - eta * gradient of the mean loss over the batch + N(0, 2 eta T / n)

After a while the weights are samples of exp(-n f(w) / T), which is the posterior at T = 1. The paper's epsilon is 2 eta
/ n. Without locks this is the asynchronous SG-MCMC of Chen, Ding, Li, Zhang and Carin (NIPS 2016), whose gradients are
stale. The noise is as sparse as the gradient with native kernels (harness/kernels/langevin.py), and dense with torch.

With a constant learning rate the variance of the samples is too large, because gradients of single samples add noise of
their own (Mandt, Hoffman, Blei, JMLR 2017, section 3). This noise is small if eta |g_i|^2 is much smaller than 2 T / n,
and vanishes as eta goes to 0. Deviations: samples are shuffled, not drawn with replacement, and the learning rate
follows `schedule`.
"""

import math
from dataclasses import dataclass
from typing import ClassVar, override

import torch

from algorithms.base import Takes
from harness.kernels.langevin import LangevinKernel
from harness.kernels.sparse_linear import SparseLinearKernel
from twinclock import (
    GradientAlgorithm,
    Kernel,
    Positive,
    Preflight,
    Problem,
    SharedModelAlgorithm,
    SharedReplica,
    UserError,
    Worker,
)


@dataclass(frozen=True)
class SGLD(SharedModelAlgorithm, GradientAlgorithm):
    """Every worker takes noisy steps on the shared model.

    Args:
        temperature: T, which scales the variance of the noise; 1 samples the posterior.
    """

    is_sgd: ClassVar[bool] = False
    takes: ClassVar[Takes] = "rows"
    why_full: ClassVar[str] = "rounding would add noise of its own"  # why `precision` must be "full"
    why_summed: ClassVar[str] = "an average has less noise than the samples of a posterior"  # why `merge` must sum
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    temperature: Positive

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        stream = None if problem.is_fake else problem.training_stream
        if stream is not None and stream.length is None:
            needs = "algorithm=sgld scales its noise by the size of the training set"
            raise UserError(f"{needs}, and {stream.field} is a stream without one: set problem.epoch_samples")
        return super().preflight(problem, num_workers, epochs)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        if self.releases_gil(problem):  # the same loop in native code, which touches only the nonzeros of each sample
            return self.train_by_kernel(worker, problem)
        # This model is not used. Checkpoints save buffers by the order of building, and expect SGLD's in the second.
        problem.build_model(worker.device, worker.seed)
        replica = SharedReplica(self, worker, problem)
        gradient, _ = replica.gradient()  # every backward pass fills this vector
        for batch in replica.batches():
            learning_rate = self.step(worker)
            noise = torch.randn(gradient.shape, dtype=gradient.dtype, generator=worker.generator).to(worker.device)
            noise *= math.sqrt(2 * learning_rate * self.temperature / problem.num_samples)
            with replica.locked():  # takes no lock, unless algorithm.locking asks for one
                replica.pull()
                replica.backward(batch)
                self.clip_(gradient)
                replica.add_(noise.sub_(gradient, alpha=learning_rate))
            gradient.zero_()
            replica.observe(batch)

    @override
    def warm_up(self, problem: Problem) -> None:
        self.warm_up_kernel(problem)

    @override
    def releases_gil(self, problem: Problem) -> bool:
        return self.batch_size == 1 and not self.needs_autograd and isinstance(problem.kernel, SparseLinearKernel)

    @override
    def adapt_kernel(self, kernel: Kernel) -> LangevinKernel:
        assert isinstance(kernel, SparseLinearKernel)
        return LangevinKernel(kernel, self.temperature)
