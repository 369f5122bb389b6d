"""SVRG: stochastic gradients whose variance falls as the optimum comes near (Johnson and Zhang, NIPS 2013, Figure 1).

    w~ <- w;  mu <- 1/n sum_i grad f_i(w~)                        one epoch
    repeat:  w <- w - eta * (grad f_i(w) - grad f_i(w~) + mu)     `inner_epochs` epochs

Without locks this is KroMagnon (Mania et al., SIAM J. Optim. 2017): each worker computes a part of the full gradient,
all wait at a barrier, and then they update one model without waiting for each other. With native kernels an update
touches only the nonzeros of its sample (harness/kernels/variance_reduced.py). With torch it is dense, and costs two
gradients.

A full gradient counts as n samples of the budget and as no update. So an epoch is n gradients at new points, as it is
with SGD. Deviations: the next snapshot is the last iterate (the paper's option I), and samples are shuffled, not drawn
with replacement.
"""

import math
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import ClassVar, override

import torch

from algorithms.flat import flat_parameters
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.shared_memory.full_gradient import ByCompiledLoop, ByKernel, Gradients, linear_kernel
from algorithms.parts.shared_memory.kernel_loop import can_compile_loop, chunk_of
from algorithms.parts.shared_memory.replicas import SharedModelCopy
from algorithms.parts.shared_memory.statistics import SharedStatistics
from harness.kernels.sparse_linear import HINGE, SparseLinearKernel
from harness.kernels.variance_reduced import FullGradientKernel, VarianceReducedKernel
from harness.state.random_streams import forked_generators
from twinclock import Count, GradientAlgorithm, Preflight, Problem, SharedModelAlgorithm, UserError, Worker


@dataclass(frozen=True)
class SVRG(SharedModelAlgorithm, GradientAlgorithm):
    """Every worker updates the shared model by gradients of reduced variance.

    Args:
        inner_epochs: the number of epochs of updates after each full gradient (the paper's m / n).
    """

    is_sgd: ClassVar[bool] = False
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    inner_epochs: Count

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        start = flat_parameters(problem.build_model(worker.device, worker.seed))
        replica = self.replica(worker, problem, start)
        if self.releases_gil(problem):  # native kernels compute the gradients, and perhaps the loop over them is native
            can_compile = can_compile_loop(linear_kernel(problem), worker, replica, self.step)
            # A checkpoint must record the unused rest of each worker's chunk, so checkpoints rule out the native loop.
            saves_checkpoints = worker.program.attempt.folder is not None
            gradients_class = ByCompiledLoop if can_compile and not saves_checkpoints else ByKernel
            gradients: Gradients = gradients_class(worker, problem, replica, start)
            chunk = chunk_of(worker, replica)  # the samples for one call of a kernel
        else:
            gradients = _ByTorch(self, worker, problem, replica, start)
            chunk = self.batch_size
        worker.state.track(replica=replica, gradients=gradients)
        with gradients.timing():
            for epoch, batches in worker.sampler.epochs(problem, chunk):
                if epoch % (1 + self.inner_epochs) == 0:
                    gradients.merge_replica()
                    worker.barrier()  # from here on no worker updates the model
                    gradients.take_snapshot()  # w~ <- w
                    gradients.gather_epoch(batches)  # this worker's terms of mu
                    gradients.share()  # mu <- the sum over all workers
                else:
                    gradients.descend_epoch(batches, partial(self.step, worker))  # `_ByTorch.descend` has the update
            gradients.merge_replica(is_last=True)

    @override
    def warm_up(self, problem: Problem) -> None:
        if self.releases_gil(problem):
            linear = linear_kernel(problem)
            model, access = self.example(problem)  # compiling needs only arguments of the right types
            gradient = linear.rows.values.new_zeros(linear.num_coordinates)
            slopes = linear.rows.values.new_zeros(0)  # in a run, the derivative of each sample's loss at the snapshot
            FullGradientKernel(linear, gradient, slopes).warm_up(gradient)
            VarianceReducedKernel(linear, gradient, slopes).warm_up(model, access)

    @override
    def releases_gil(self, problem: Problem) -> bool:
        return self.batch_size == 1 and not self.needs_autograd and isinstance(problem.kernel, SparseLinearKernel)

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        epoch_steps = math.ceil(problem.num_samples / (self.batch_size * num_workers))
        period = (1 + self.inner_epochs) * epoch_steps
        preflight = replace(super().preflight(problem, num_workers, epochs), period=period)
        if isinstance(problem.kernel, SparseLinearKernel) and problem.kernel.loss_code == HINGE:
            fix = "set problem.squared=true, or use algorithm=hogwild"
            raise UserError(f"algorithm=svrg needs a smooth loss, unlike the hinge loss: {fix}")
        if epochs > 1:
            return preflight
        no_step = f"budget.epochs={epochs:g} is spent on the first full gradient, and no step is made: a round takes"
        round_length = f"1 + algorithm.inner_epochs = {1 + self.inner_epochs} epochs"
        return replace(preflight, notes=[*preflight.notes, f"{no_step} {round_length}"])


class _ByTorch(Gradients):
    """Computes SVRG's gradients with autograd. The two gradients of an update share dropout masks and augmentation."""

    def __init__(
        self, svrg: SVRG, worker: Worker, problem: Problem, replica: SharedModelCopy, start: torch.Tensor
    ) -> None:
        super().__init__(worker, problem, replica, start)
        self.weights = replica.vector(worker)  # the shared w; `local` is w on this worker's device
        self._svrg = svrg
        self.model = FlatReplica(svrg, worker, problem, weights=self.weights.local)  # computes gradients at w
        self._statistics = SharedStatistics(worker, self.model.flat_model.module)
        self.snapshot = FlatReplica(svrg, worker, problem)  # computes gradients at w~
        self._gradient, _ = self.model.gradient()
        self._snapshot_gradient, _ = self.snapshot.gradient()
        self._snapshot_weights = self.snapshot.weights.read()
        self._local_mean = self.mean.local  # mu on this worker's device, as an attribute that `stateful` can name
        self.stateful = ("common", "_snapshot_weights", "_local_mean")  # for checkpoints; `common` is the shared mu

    @override
    def take_snapshot(self) -> None:
        super().take_snapshot()
        host = self.worker.memory.host  # copies between shared memory and a GPU; None on the CPU
        if host is None:
            self._snapshot_weights.copy_(self.replica.whole())
        else:
            host.read(self._snapshot_weights, self.replica.whole())

    @override
    def gather(self, samples: torch.Tensor) -> None:
        self.snapshot.backward(samples.to(self.worker.device))
        self.own.add_(self._snapshot_gradient, alpha=len(samples) / self.problem.num_samples)  # our terms of mu
        self._snapshot_gradient.zero_()

    @override
    def descend(self, samples: torch.Tensor, step: float) -> int:
        with self.replica.locked(self.worker):
            self.weights.pull()
            replay_draws = forked_generators() if self.problem.traits.is_random else nullcontext()
            with replay_draws, self._statistics.tracking():  # only this pass updates BatchNorm's shared statistics
                self.model.backward(samples)  # the generators are restored, so the snapshot draws the same numbers
            self.snapshot.backward(samples)
            self._gradient.sub_(self._snapshot_gradient).add_(self.mean.local)  # grad f_i(w) - grad f_i(w~) + mu
            self._svrg.clip_(self._gradient)
            self.weights.add_(self._gradient, -step)
        self._gradient.zero_()
        self._snapshot_gradient.zero_()
        return 1  # the number of updates
