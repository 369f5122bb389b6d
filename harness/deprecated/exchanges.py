"""Earlier functions of gradients, gossip and parameter servers, whose successors are methods."""

from contextlib import nullcontext
from functools import partial
from typing import Any

from torch import nn

from algorithms.base import Preflight
from algorithms.parameter_server import ParameterServer
from algorithms.parts.compression.compressor import Compression, Compressor
from algorithms.parts.mixing.matrices import Mixing
from algorithms.parts.servers.server import Server
from algorithms.parts.step.gradient import Block, backward
from algorithms.parts.step.weighing import weighing_of
from harness.problems.base import Problem
from harness.problems.batch import Samples


def add_gradient(
    problem: Problem,
    model: nn.Module,
    batch: Samples,
    passes: int = 1,
    before_last: Block = nullcontext,
    first_forward: Block = nullcontext,
) -> None:
    """Call `backward` with the problem's loss, for algorithms that do not derive from `GradientAlgorithm`."""
    loss_of = partial(problem.loss, model)
    weighing = weighing_of(problem, model)
    backward(loss_of, batch, min(passes, len(batch)), before_last, first_forward, weighing)


def of_differences(compression: Compression, algorithm: str) -> Compressor:
    """Call `Compression.require_contraction`."""
    return compression.require_contraction(algorithm)


def preflight_of(mixing: Mixing, num_workers: int) -> Preflight:
    """Call `Mixing.preflight`."""
    return mixing.preflight(num_workers)


def require_symmetric(mixing: Mixing, num_workers: int) -> None:
    """Call `Mixing.require_symmetric`."""
    mixing.require_symmetric(num_workers)


def require_doubly_stochastic(mixing: Mixing, num_workers: int) -> None:
    """Call `Mixing.require_doubly_stochastic`."""
    mixing.require_doubly_stochastic(num_workers)


def run_server(self: Server) -> None:
    """Serve by the policy of a `ParameterServer` or an earlier copy of it, until all workers have left."""
    algorithm: Any = self._algorithm
    if algorithm.by_rounds:
        ParameterServer._serve_rounds(algorithm, self, self._worker)
    else:
        ParameterServer._serve_each_push(algorithm, self)
