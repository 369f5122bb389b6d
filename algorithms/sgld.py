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
from functools import partial
from typing import ClassVar

import torch
from typing_extensions import override

from algorithms.base import Preflight, Takes
from algorithms.flat import flat_parameters
from algorithms.parts.shared_memory.kernel_loop import run_kernel
from algorithms.parts.shared_memory.shared_model import SharedModelAlgorithm
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.errors import UserError
from harness.kernels.base import Kernel
from harness.kernels.langevin import LangevinKernel
from harness.kernels.sparse_linear import SparseLinearKernel
from harness.problems.base import Problem
from harness.rules import Positive


@dataclass(frozen=True)
class SGLD(SharedModelAlgorithm, GradientAlgorithm):
    """Every worker takes noisy steps on the shared model.

    Args:
        temperature: T, which scales the variance of the noise; 1 samples the posterior.
    """

    is_sgd: ClassVar[bool] = False
    takes: ClassVar[Takes] = "rows"
    why_full: ClassVar[str] = "rounding would add noise of its own"
    why_summed: ClassVar[str] = "an average has less noise than the samples of a posterior"
    tracks_state: ClassVar[bool] = True

    temperature: Positive

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        if not problem.is_fake and (stream := problem.training_stream) is not None and stream.length is None:
            needs = "algorithm=sgld scales its noise by the size of the training set"
            raise UserError(f"{needs}, and {stream.field} is a stream without one: set problem.epoch_samples")
        return super().preflight(problem, num_workers, epochs)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        layout = self.laid_out(worker, problem)
        start = flat_parameters(problem.build_model(worker.device, worker.seed))
        replica = self.replica(worker, problem, start, layout)
        worker.state.track(replica=replica)
        if layout is not None:  # the same loop in native code, which touches only the nonzeros of each sample
            return run_kernel(self._kernel(layout.kernel), worker, replica, partial(self.step, worker))
        shared = replica.vector(worker)
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed), shared.local)
        for batch in worker.batches(problem, self.batch_size):
            learning_rate = self.step(worker)
            noise = torch.randn(start.shape, dtype=start.dtype, generator=worker.generator).to(worker.device)
            noise *= math.sqrt(2 * learning_rate * self.temperature / problem.num_samples)
            with replica.locked(worker):  # takes no lock, unless algorithm.locking asks for one
                shared.pull()
                model.backward(batch)
                model.clip()
                shared.add_(noise.sub_(model.gradient, alpha=learning_rate))
            model.gradient.zero_()
            replica.processed(len(batch))
        replica.finish()

    @override
    def warm_up(self, problem: Problem) -> None:
        if self.releases_gil(problem):
            self._kernel(problem.kernel).warm_up(*self.example(problem))

    @override
    def releases_gil(self, problem: Problem) -> bool:
        return self.batch_size == 1 and not self.needs_autograd and isinstance(problem.kernel, SparseLinearKernel)

    def _kernel(self, linear: Kernel | None) -> LangevinKernel:
        assert isinstance(linear, SparseLinearKernel)
        return LangevinKernel(linear, self.temperature)
