"""Hogwild! (Niu, Recht, Re, Wright, NIPS 2011, Algorithm 1): lock-free SGD on one shared model.

    loop: sample e; read the shared x_e; compute G_e(x); for v in e: x_v <- x_v - gamma * b_v^T G_e(x)

No lock is ever taken; where samples are sparse, workers seldom touch the same coordinate. Locks of all kinds, replicas
and rounded models are options (`shared_memory/shared_model.py`), so that the costs that Hogwild! avoids can be
measured. Deviations: samples come from a shuffled queue instead of with replacement, and the learning rate is constant
unless `schedule` changes it.

On GPUs the model is in the host's shared memory. A worker copies it to its GPU, computes a gradient there, and copies
the gradient back for the CPU to subtract.
"""

from dataclasses import dataclass
from functools import partial
from typing import ClassVar

from typing_extensions import override

from algorithms.base import Takes
from algorithms.flat import flat_parameters
from algorithms.parts.shared_memory.kernel_loop import run_kernel
from algorithms.parts.shared_memory.shared_model import SharedModelAlgorithm
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.problems.base import Problem


@dataclass(frozen=True)
class Hogwild(SharedModelAlgorithm, GradientAlgorithm):
    """Every worker updates the shared model, by default without locks."""

    takes: ClassVar[Takes] = "rows"
    tracks_state: ClassVar[bool] = True

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        module = problem.build_model(worker.device, worker.seed)
        layout = self.laid_out(worker, problem)
        replica = self.replica(worker, problem, flat_parameters(module), layout)
        worker.state.track(replica=replica)
        if layout is not None:  # the same loop in native code, which touches only the nonzeros of each sample
            return run_kernel(layout.kernel, worker, replica, partial(self.step, worker))
        shared = replica.vector(worker)
        model = FlatModel(self, problem, module, shared.local)  # on a CPU its parameters are the shared memory
        for batch in worker.batches(problem, self.batch_size):
            with replica.locked(worker):  # takes no lock, unless algorithm.locking asks for one
                shared.pull()
                model.backward(batch)
                model.clip()
                shared.add_(model.gradient, alpha=-self.step(worker))
            model.gradient.zero_()
            replica.processed(len(batch))
        replica.finish()

    @override
    def releases_gil(self, problem: Problem) -> bool:
        return not self.needs_autograd and super().releases_gil(problem)

    @override
    def warm_up(self, problem: Problem) -> None:
        if self.releases_gil(problem):
            assert problem.kernel is not None
            problem.kernel.warm_up(*self.example(problem))
