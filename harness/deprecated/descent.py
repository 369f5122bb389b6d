"""The earlier training loop of Hogwild!, which `algorithms/hogwild.py` now has itself."""

from collections.abc import Callable

from torch import nn

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.optimizers.schedules import Constant
from algorithms.parts.shared_memory.replicas import SharedModelCopy
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.sgd import SGD
from harness.core.worker import Worker
from harness.problems.base import Problem


def descend(
    worker: Worker,
    problem: Problem,
    model: nn.Module,
    replica: SharedModelCopy,
    batch_size: int,
    step: Callable[[], float],
    settings: GradientAlgorithm | None = None,
) -> None:
    """Take plain SGD steps with autograd until the budget is spent.

    Args:
        model: computes the loss; its parameters become views into the replica's, or into their copy on a GPU.
        step: returns the learning rate, and is called at every step.
        settings: the algorithm whose gradient accumulation, clipping and autocast apply; None for none of them.
    """
    weights = replica.vector(worker)
    settings = settings or SGD(1.0, batch_size, 1, PlainSGD(0.0), Constant(0.0, 1.0))
    flat = FlatModel(settings, problem, model, weights.local)
    for batch in worker.batches(problem, batch_size):
        with replica.locked(worker):
            weights.pull()
            flat.backward(batch)
            flat.clip()
            weights.add_(flat.gradient, -step())
        flat.gradient.zero_()
        replica.processed(len(batch))
    replica.finish()
