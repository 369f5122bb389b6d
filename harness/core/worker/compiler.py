"""Runs `torch.compile` for a real worker. A simulated worker's kernels are priced instead.

`untimed/compile_pauses.py` keeps the compilations off the clock.
"""

from collections.abc import Callable
from typing import Any

import torch

from harness.core.worker import Worker
from harness.environment import torch_private
from harness.errors import UserError

_OPTIONS: dict[str, Any] = {
    "fallback_random": True,  # dropout draws the masks of an eager run
    "compile_threads": 1,  # a worker is pinned to its cores, and starts no pool of processes
}
_MOST_GRAPHS = 32  # of one function, for blocks and batches of different shapes; further shapes run eagerly


class Compiler:
    """Compiles functions when they are first called.

    Args:
        static_shapes: whether each shape gets a graph of its own. Activation checkpointing needs that, since a
            recomputation must run the graph of its forward pass.
    """

    def __init__(self, static_shapes: bool) -> None:
        self._static_shapes = static_shapes

    def compile(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return the compiled form of a function."""
        return torch.compile(function, dynamic=False if self._static_shapes else None, options=_OPTIONS)

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function that calls compiled ones."""
        # Torch logs a warning for a function that it fails to compile, and runs it eagerly.
        with torch_private.config.patch(recompile_limit=_MOST_GRAPHS, suppress_errors=True):
            try:
                return function(*arguments)
            except RuntimeError as error:
                # Torch's message has one of these phrases if the loss takes a second backward pass through a block.
                if "double backward" not in str(error) and "donated buffers" not in str(error):
                    raise
                fix = "set algorithm.fused=false, or algorithm.inner.fused=false"
                raise UserError(f"the loss differentiates the model, which compiled blocks refuse: {fix}") from error


def find_compiler(worker: Worker, static_shapes: bool) -> Compiler | None:
    """Return a worker's compiler; None in a simulation, or with a warning if this machine cannot compile."""
    if worker.clock.kind == "virtual":
        return None
    with worker.clock.paused():
        compiler = Compiler(static_shapes)
        try:
            torch_private.require("compiled blocks")
            compiler.compile(lambda x: x + 1)(torch.zeros(2, device=worker.device))  # does compiling work here?
        except Exception as error:  # torch has no common class for a missing C++ compiler, header or Triton
            if worker.rank == 0:
                reason = str(error).strip().partition("\n")[0]
                worker.conclude("run/uncompiled", f"the whole step ran eagerly, since torch.compile fails: {reason}")
            return None
    return compiler
