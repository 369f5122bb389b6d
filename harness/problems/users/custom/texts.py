"""Decides which texts of a sample the model gets: those that its `forward` names. Others, such as paths, stay out."""

import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Literal

import numpy as np
import torch

from harness.environment.torch_private import _disable_current_modes, tree_leaves
from harness.errors import UserError
from harness.problems.dry_runs import cached_on_problem
from harness.problems.named.targets import imported, make
from harness.problems.on_meta import hollow_from
from harness.signatures import read_signature
from harness.state.building import unwatched
from harness.state.deferred.model import deferred
from harness.state.deferred.recording import NotRecorded
from harness.state.random_streams import forked_generators
lazy from harness.problems.users.custom.supervised import Supervised

# The parameters of `forward` by name, without `*args` and `**kwargs`. A "keyword" cannot be passed by position.
type Parameters = dict[str, Literal["required", "optional", "keyword"]]


def is_text(part: Any) -> bool:
    """Return whether a part of a sample or a batch consists of strings."""
    return not isinstance(part, torch.Tensor | np.ndarray) and all(isinstance(leaf, str) for leaf in tree_leaves(part))


def select_inputs(
    parts: Mapping[Any, Any], target: Any, has_own_loss: bool, read_parameters: Callable[[], Parameters]
) -> list[Any]:
    """Return the keys or positions of the model's inputs among the parts of a sample or a batch.

    Args:
        target: the key or position of the target, which is no input.
        has_own_loss: whether the model gets the target too.

    Raises:
        UserError: if the text of a tuple may or may not be meant for a parameter.
    """
    offered = [key for key in parts if key != target]
    texts = [key for key in offered if is_text(parts[key])]
    if not texts:
        return offered
    others = [key for key in offered if key not in texts]
    parameters = read_parameters()
    if all(isinstance(key, str) for key in texts):
        return [key for key in offered if key in others or key in parameters]
    kinds = [kind for kind in parameters.values() if kind != "keyword"]
    num_targets = int(has_own_loss and target in parts)
    if len(kinds) <= len(others) + num_targets:  # `forward` has no room for a text
        return others
    if kinds.count("required") == len(offered) + num_targets:
        return offered
    cause = f"part {texts[0]} is a text, and the model's forward takes ({', '.join(parameters)})"
    raise UserError(f"{cause}: set problem.inputs to the positions of the model's inputs, {others} or {offered}")


@cached_on_problem
def read_forward_parameters(problem: Supervised) -> Parameters:
    """Return the parameters of the model's `forward`. `build_model` cannot tell them, since it may read batches."""
    build = partial(make, imported(problem.model, "problem.model"), "problem.model")
    with _disable_current_modes(), unwatched(), forked_generators(problem.seed):
        try:
            model = deferred(build, hollow_from(problem)).model  # large tensors are not computed
        except UserError, NotRecorded:
            model = build()
    parameters: Parameters = {}
    with suppress(AttributeError, ValueError):  # the model is no module, which a later check says, or is TorchScript
        for name, parameter in read_signature(getattr(model, "_orig_mod", model).forward).parameters.items():
            if parameter.kind == inspect.Parameter.KEYWORD_ONLY:
                parameters[name] = "keyword"
            elif parameter.kind not in (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD):
                parameters[name] = "required" if parameter.default is inspect.Parameter.empty else "optional"
    return parameters
