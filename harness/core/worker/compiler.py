"""Runs `torch.compile` for a real worker, off its clock. A simulated worker's kernels are priced instead."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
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

    def __init__(self, worker: Worker, static_shapes: bool) -> None:
        self._worker = worker
        self._static_shapes = static_shapes
        self._compile_s = 0.0

    def compile(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return the compiled form of a function."""
        return torch.compile(function, dynamic=False if self._static_shapes else None, options=_OPTIONS)

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function that calls compiled ones, and stop the clock whenever torch compiles, here or in a peer."""
        handler = torch_private.callback_handler
        # `undo` removes the settings and the callbacks afterwards. `pause` keeps the clock stopped in a compilation:
        # torch's start callback enters `_time_compilation` on it, and its end callback closes it again.
        with ExitStack() as undo, ExitStack() as pause:
            # Torch logs a warning for a function that it fails to compile, and runs it eagerly.
            undo.enter_context(torch_private.config.patch(recompile_limit=_MOST_GRAPHS, suppress_errors=True))
            on_start = handler.register_start_callback(lambda _: pause.enter_context(self._time_compilation()))
            undo.callback(handler.remove_start_callback, on_start)
            on_end = handler.register_end_callback(lambda _: pause.close())
            undo.callback(handler.remove_end_callback, on_end)
            try:
                result = function(*arguments)
            except RuntimeError as error:
                # Torch's message has one of these phrases if the loss takes a second backward pass through a block.
                if "double backward" not in str(error) and "donated buffers" not in str(error):
                    raise
                fix = "set algorithm.fused=false, or algorithm.inner.fused=false"
                raise UserError(f"the loss differentiates the model, which compiled blocks refuse: {fix}") from error
        self._worker._compile_pauses.catch_up_if_due()  # take the time of the peers' compilations off this clock too
        return result

    @contextmanager
    def _time_compilation(self) -> Iterator[None]:
        begin_s = time.perf_counter()
        with self._worker._compile_pauses.compiling():
            yield
        self._compile_s += time.perf_counter() - begin_s
        if self._worker.rank == 0:
            self._worker.conclude("time/compile_s", self._compile_s)


def find_compiler(worker: Worker, static_shapes: bool, replica_ranks: Sequence[int] = ()) -> Compiler | None:
    """Return a worker's compiler; None in a simulation, or with a warning if this machine cannot compile.

    Args:
        replica_ranks: the workers that split one model. In a synchronous algorithm all workers wait for each other.
    """
    if worker.clock.kind == "virtual":
        return None
    ranks = range(worker.num_workers) if worker.program.algorithm.synchronous else replica_ranks
    worker._compile_pauses.peers = [rank for rank in ranks if rank != worker.rank]  # the workers that it waits for
    with worker.clock.paused():
        compiler = Compiler(worker, static_shapes)
        try:
            torch_private.require("compiled blocks")
            compiler.compile(lambda x: x + 1)(torch.zeros(2, device=worker.device))  # does compiling work here?
        except Exception as error:  # torch has no common class for a missing C++ compiler, header or Triton
            if worker.rank == 0:
                reason = str(error).strip().partition("\n")[0]
                worker.conclude("run/uncompiled", f"the whole step ran eagerly, since torch.compile fails: {reason}")
            return None
    return compiler
