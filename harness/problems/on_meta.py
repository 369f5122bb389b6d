"""Builds a problem's model with its parameters on "meta", and finds out how large it is."""

import gc
import secrets
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import torch
from torch import nn

from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError, summarize_error
from harness.state.building import unwatched
from harness.state.deferred.host_copy import can_be_shared, once_a_host
from harness.state.deferred.model import OnMeta, bytes_of, deferred, recorded
from harness.state.deferred.recording import Recording
from twinclock_imports.users_modules import is_ours

if TYPE_CHECKING:
    from harness.problems.base import Problem

CPU = torch.device("cpu")
META = torch.device("meta")
_SMALL = 1024  # tensors below the size of a large model divided by this are computed while the model is built


class ModelFacts(NamedTuple):
    """The sizes of a model's parameters, in bytes.

    Args:
        why_whole: why the model must be built whole, with all its values, and not on "meta"; "" if it need not.
        is_reused: whether parameters outlive their model, as in a module that the user's code caches.
        key: the name of the copy that a host's processes share if the model cannot be built on "meta"; "" if they
            cannot share one.
    """

    total_bytes: int = 0
    trained_bytes: int = 0
    largest_bytes: int = 0
    why_whole: str = ""
    is_reused: bool = False
    key: str = ""


def on_meta(problem: "Problem", seed: int, device: torch.device) -> OnMeta:
    """Return the model of `build_model` with its parameters on "meta", and all other tensors on a device.

    No rank watches the model for snapshots, and the random generators are unchanged.
    """
    facts = problem.model_facts
    build = partial(problem.build_model, CPU, seed)
    with unwatched(), _disable_current_modes():
        if not facts.why_whole:
            built = deferred(build, hollow_from(problem))
        else:
            model = once_a_host(f"{facts.key}-{seed}", build, problem) if facts.key else build()
            built = OnMeta(model, None, facts.is_reused)
    built.move_others_(device, attributes_too=not is_ours(type(problem).build_model.__module__))
    return built


def all_on_meta(problem: "Problem") -> nn.Module:
    """Build the model wholly on "meta", even if `build_model` draws its weights on the CPU for any device."""
    if problem.model_facts.why_whole:
        return on_meta(problem, 0, META).model
    with unwatched():
        return deferred(partial(problem.build_model, META, 0), hollow_from(problem)).model


@contextmanager
def without_large_values(problem: "Problem") -> Iterator[None]:
    """Return a context for building a model, in which large tensors are computed only if read, and are not kept."""
    with recorded(hollow_from(problem)) as recording, recording.active():
        yield


def hollow_from(problem: "Problem") -> int:
    """Return the bytes from which a tensor is hollow: a build records its operators, and does not compute it."""
    return max(problem._large_bytes // _SMALL, 64)


def examine(problem: "Problem") -> ModelFacts:
    """Build a problem's model to find its sizes, on "meta" if it can be built there."""
    with unwatched(), _disable_current_modes():
        try:
            with recorded(hollow_from(problem)) as recording:
                return _measure_model(problem, recording)
        except Exception as error:  # an error in the model itself is raised again below
            if isinstance(error, UserError) and problem._weights_file is not None:
                fresh = examine(problem.starting_from(None))  # the same model without the file of `weights.load`
                if fresh.total_bytes >= problem._large_bytes and not fresh.why_whole:
                    raise  # the file does not fit the model, and building the whole model would not help
            reason = summarize_error(error)
        return _measure_model(problem, None)._replace(why_whole=f"its constructor fails on meta tensors ({reason})")


def _measure_model(problem: "Problem", recording: Recording | None) -> ModelFacts:
    """Build the model, and return its facts. With a `recording` its large tensors are hollow, and else it is whole."""
    if recording is None:
        model = problem.build_model(CPU, 0)
    else:
        with recording.active():
            model = problem.build_model(CPU, 0)
    parameters = list(model.parameters()) if isinstance(model, nn.Module) else []
    sizes = list(map(bytes_of, parameters))
    trained_bytes = sum(bytes_of(parameter) for parameter in parameters if parameter.requires_grad)
    unrecorded_sizes = [bytes_of(weight) for weight in parameters if not (recording and recording.view_of(weight))]
    facts = ModelFacts(sum(sizes), trained_bytes, max(sizes, default=0))
    is_large = facts.total_bytes >= problem._large_bytes
    unrecorded_bytes = sum(size for size in unrecorded_sizes if size >= hollow_from(problem))
    is_unrecorded = is_large and 4 * unrecorded_bytes > facts.total_bytes  # over a quarter has escaped the recording
    facts_with_key = facts._replace(key=secrets.token_hex(16) if is_large and can_be_shared(model) else "")

    # Find out whether any parameter outlives its model.
    references = list(map(weakref.ref, parameters))
    del model, parameters
    for generation in (1, 2):  # the model is young, and a search of all objects takes a second
        if any(reference() is not None for reference in references):
            gc.collect(generation)
    if any(reference() is not None for reference in references):
        return facts_with_key._replace(why_whole="other objects keep its parameters", is_reused=True)
    if is_unrecorded and problem._model_copies.shared:  # two builds have had layers in common
        return facts_with_key._replace(why_whole="other objects keep its parameters")
    if is_unrecorded:
        return facts_with_key._replace(why_whole="its constructor makes its weights outside of torch")
    return facts
