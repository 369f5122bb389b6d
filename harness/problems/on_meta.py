"""Builds a problem's model with its parameters on "meta", and finds out how large it is.

During such a build, large tensors are *hollow*: a `Recording` notes the operators on them, and does not compute them.
"""

import gc
import secrets
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

import torch
from torch import nn

from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError, summarize_error
from harness.state.building import unwatched
from harness.state.compiled import compile_copy_
from harness.state.deferred.host_copy import can_be_shared, once_a_host
from harness.state.deferred.model import OnMeta, bytes_of, deferred, recorded
from harness.state.deferred.recording import Recording
from twinclock_imports.users_modules import is_ours
lazy from harness.problems.base import Problem

CPU = torch.device("cpu")
META = torch.device("meta")
_HOLLOW_DIVISOR = 1024  # a tensor is hollow if it has at least 1/1024 of the bytes from which a model counts as large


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


def on_meta(problem: Problem, seed: int, device: torch.device) -> OnMeta:
    """Return the model of `build_model` with its parameters on "meta", and all other tensors on a device.

    No rank watches the model for snapshots, and the random generators are unchanged.
    """
    facts = problem.model_facts
    build = partial(problem.build_model, CPU, seed)
    with unwatched(), _disable_current_modes():
        if not facts.why_whole:
            built = deferred(build, hollow_from(problem))
        else:
            model = once_a_host(f"{facts.key}-{seed}", build, owner=problem) if facts.key else build()
            built = OnMeta(model, recording=None, is_reused=facts.is_reused)
            if built.model is not model:
                compile_copy_(built.model, model)
    built.move_others_(device, attributes_too=not is_ours(type(problem).build_model.__module__))
    return built


def all_on_meta(problem: Problem) -> nn.Module:
    """Build the model wholly on "meta", even if `build_model` draws its weights on the CPU for any device."""
    if problem.model_facts.why_whole:
        return on_meta(problem, 0, META).model
    with unwatched():
        return deferred(partial(problem.build_model, META, 0), hollow_from(problem)).model


@contextmanager
def without_large_values(problem: Problem) -> Iterator[None]:
    """Return a context for building a model, in which large tensors are computed only if read, and are not kept."""
    with recorded(hollow_from(problem)) as recording, recording.active():
        yield


def hollow_from(problem: Problem) -> int:
    """Return the size in bytes from which a tensor is hollow."""
    return max(problem._large_bytes // _HOLLOW_DIVISOR, 64)


def examine(problem: Problem) -> ModelFacts:
    """Build a problem's model to find its sizes, on "meta" if it can be built there."""
    with unwatched(), _disable_current_modes():
        try:
            with recorded(hollow_from(problem)) as recording:
                return _measure_model(problem, recording)
        except Exception as error:  # the whole model is built below, which raises again if the model itself is wrong
            if isinstance(error, UserError) and problem._weights_file is not None:
                without_file = examine(problem.starting_from(None))
                if without_file.total_bytes >= problem._large_bytes and not without_file.why_whole:
                    raise  # the large model works on "meta" without the file of `weights.load`, so the file is at fault
            reason = summarize_error(error)
        return _measure_model(problem, None)._replace(why_whole=f"its constructor fails on meta tensors ({reason})")


def _measure_model(problem: Problem, recording: Recording | None) -> ModelFacts:
    """Build the model, and return its facts. With a `recording` its large tensors are hollow, and else it is whole."""
    if recording is None:
        model = problem.build_model(CPU, 0)
    else:
        with recording.active():
            model = problem.build_model(CPU, 0)
    parameters = list(model.parameters()) if isinstance(model, nn.Module) else []
    sizes = list(map(bytes_of, parameters))
    trained_bytes = sum(bytes_of(parameter) for parameter in parameters if parameter.requires_grad)
    facts = ModelFacts(sum(sizes), trained_bytes, largest_bytes=max(sizes, default=0))
    is_large = facts.total_bytes >= problem._large_bytes

    # A build on "meta" saves too little if over a quarter of the bytes should have been hollow, but were not recorded.
    unrecorded_sizes = [bytes_of(weight) for weight in parameters if not (recording and recording.view_of(weight))]
    unrecorded_bytes = sum(size for size in unrecorded_sizes if size >= hollow_from(problem))
    is_unrecorded = is_large and 4 * unrecorded_bytes > facts.total_bytes
    facts_with_key = facts._replace(key=secrets.token_hex(16) if is_large and can_be_shared(model) else "")

    # Find out whether any parameter outlives its model. Reference cycles may keep one alive until they are collected.
    references = list(map(weakref.ref, parameters))
    del model, parameters
    for generation in (1, 2):  # collecting the young objects may suffice, and collecting all takes a second
        if any(reference() is not None for reference in references):
            gc.collect(generation)
    if any(reference() is not None for reference in references):
        return facts_with_key._replace(why_whole="other objects keep its parameters", is_reused=True)
    if is_unrecorded and problem._model_copies.shared:  # `build_model` returns some of the same layers in every call
        return facts_with_key._replace(why_whole="other objects keep its parameters")
    if is_unrecorded:
        return facts_with_key._replace(why_whole="its constructor makes its weights outside of torch")
    return facts
