"""Warms up with a throw-away model before the clock starts, in no more memory than the algorithm's step needs.

The pass counts in the reported peak memory of a GPU. A large model that is split gets no such pass, so its first step
includes the loading of kernels.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any

import torch
from torch import nn

from harness.environment.dispatch_mode import DispatchMode
from harness.errors import TwinclockError
from harness.inspection.eager import eager
from harness.inspection.gradients import backward_without_memory
from harness.problems.base import Problem
from harness.problems.fake.stand_ins import sharing_activations, with_one_layer
from harness.problems.on_meta import on_meta


class _NoOpMode(DispatchMode):
    """A dispatch mode that does nothing, entered once as a warm-up.

    The first use of a mode takes milliseconds, which would otherwise count in an algorithm's first step.
    """

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        return func(*args, **(kwargs or {}))


@contextmanager
def ignore_users_errors(problem: Problem) -> Iterator[None]:
    """End a warm-up at an error of the user's code. Training reports the errors that matter."""
    try:
        yield
    except Exception as error:
        if isinstance(error, TwinclockError) or not problem.runs_user_code:
            raise


def load_data(problem: Problem, batch: torch.Tensor) -> None:
    """Load the data that the loss of a batch needs, without building a model."""
    for name in problem.loss_reads:
        getattr(problem, name)  # these tensors are cached, so the first access loads them
    if problem.has_rows:
        problem.rows_of(batch)


def whole_pass(problem: Problem, batch: torch.Tensor, seed: int, compute_dtype: str | None) -> None:
    """Run one forward and backward pass, for an algorithm whose workers hold the whole model."""
    model = problem.build_model(batch.device, seed)
    with eager():
        _compute_loss(problem, model, batch, compute_dtype).backward()


def pass_of_one_layer(problem: Problem, batch: torch.Tensor, seed: int, compute_dtype: str) -> None:
    """Warm up all kernels of a pass, using only the memory of one layer.

    Identical layers share their tensors, so the computed values are wrong. If even one layer does not fit, or the model
    fails under autocast, there is no warm-up.
    """
    with suppress(RuntimeError), eager():
        model = with_one_layer(on_meta(problem, seed, batch.device), batch.device)
        with sharing_activations():
            loss = _compute_loss(problem, model, batch, compute_dtype)
        backward_without_memory(model, [loss])


def _compute_loss(problem: Problem, model: nn.Module, batch: torch.Tensor, compute_dtype: str | None) -> torch.Tensor:
    precision: AbstractContextManager[Any] = nullcontext()
    if compute_dtype in ("bfloat16", "float16") and compute_dtype != problem.dtype:
        precision = torch.autocast(batch.device.type, getattr(torch, compute_dtype))
    with _NoOpMode(), precision:
        return problem.loss(model, batch)
