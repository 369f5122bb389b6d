"""Lets a loss that computes derivatives itself, such as a gradient penalty or forces, run where autograd is off."""

from collections.abc import Callable
from functools import wraps
from typing import Any, cast

import torch

from harness.environment.torch_private import tree_map_only


def keep_needed_autograd[Method: Callable[..., Any]](method: Method) -> Method:
    """Wrap a problem's method that computes its loss, so that it has autograd even under `torch.no_grad`.

    This happens only if the dry run has seen the loss differentiate. The caller then gets results without a graph.
    """

    @wraps(method)
    def compute_loss(problem: Any, *arguments: Any, **options: Any) -> Any:
        # The traits are missing while their own dry run calls the method.
        if torch.is_grad_enabled() or "traits" not in vars(problem) or not problem.traits.differentiates:
            return method(problem, *arguments, **options)
        with torch.enable_grad():
            return tree_map_only(torch.Tensor, torch.Tensor.detach, method(problem, *arguments, **options))

    return cast(Method, compute_loss)
