"""Gives any problem fake tensors, so that its steps are predicted: `+problem.fake=true`."""

from collections.abc import Callable
from dataclasses import fields
from functools import cache, cached_property, partial
from typing import Any

import torch
from torch import nn
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.utils.flop_counter import FlopCounterMode

from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError, describe_error
from harness.problems.base import Problem
from harness.problems.batch import Layout
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.problems.experts.grouped import GROUPED_FLOPS
from harness.problems.experts.modules import notes_of_even_load
from harness.problems.fake.models import give_memory_
from harness.problems.outline import shapes_of
from harness.state.batch_objects import refuse_objects


def without_values(problem: Problem) -> Problem:
    """Return the problem with a model of fake tensors. Its batches have the shapes of its first sample."""
    settings = {field.name: getattr(problem, field.name) for field in fields(problem)}
    return _build_without_values(type(problem), settings)


def make_rebuilder(problem: Problem) -> Callable[[], Problem]:
    """Return a function that builds a problem anew. It can be pickled, unlike the class of `without_values`."""
    settings = {field.name: getattr(problem, field.name) for field in fields(problem) if field.init}
    if original := getattr(problem, "class_with_values", None):
        return partial(_build_without_values, original, settings)
    return partial(type(problem), **settings)


def _build_without_values(problem_class: Any, settings: dict[str, Any]) -> Problem:
    return _derive_class_without_values(problem_class)(**settings)


@cache
def _derive_class_without_values(problem_class: Any) -> Any:  # noqa: C901 - it counts the methods of the class
    """Return a subclass of a problem's class, with the same name, whose model and rows are fake tensors."""

    class WithoutValues(problem_class):
        """The same problem with fake tensors in place of its weights and its rows."""

        class_with_values = problem_class  # for `make_rebuilder`
        is_fake = True
        kernel = None

        def build_model(self, device: torch.device, seed: int) -> nn.Module:
            if device.type == "meta":
                return super().build_model(device, seed)
            return give_memory_(shapes_of(self), device)  # replaces the tensors on "meta" by uninitialized ones

        def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
            return empty_rows(self.layout(samples), samples.device)

        def layout(self, samples: torch.Tensor) -> Layout:
            refuse_objects(self._real_row)
            return [((len(samples), *row.shape[1:]), row.dtype) for row in self._real_row]

        def notices(self) -> list[str]:
            check_fake_step(self)  # refuses code that needs values
            return [*notes_of_even_load(shapes_of(self)), *super().notices()]

        def model_size(self) -> None:
            return None

        @property
        def has_rows(self) -> bool:
            return problem_class.gather is not Problem.gather  # the `gather` of this subclass does not count

        @property
        def flops_per_sample(self) -> float:
            return super().flops_per_sample or check_fake_step(self)  # the problem's own figure, or else a count

        @property
        def _first_row(self) -> tuple[torch.Tensor, ...]:
            return self._real_row  # the base class would call `gather`, which returns no data here

        @cached_property
        def _real_row(self) -> tuple[torch.Tensor, ...]:  # real data, from which all fake rows take their shapes
            with _disable_current_modes():  # leaves the mode in which new tensors are fake
                if self._has_collate_fn:  # it may return a tensor for each sample, whose number no layout can say
                    refuse_objects(super().gather(self._pick_first(4)))
                return super().gather(self._pick_first(2))

    WithoutValues.__module__ = problem_class.__module__
    WithoutValues.__name__ = problem_class.__name__
    WithoutValues.__qualname__ = f"{problem_class.__qualname__} without values"
    return WithoutValues


def empty_rows(layout: Layout, device: torch.device) -> tuple[torch.Tensor, ...]:
    """Return rows that have only their shapes and dtypes."""
    return tuple(torch.empty(shape, dtype=dtype, device=device) for shape, dtype in layout)


@cached_on_problem
def check_fake_step(problem: Problem) -> float:
    """Return the flops per sample of a forward and backward pass, by torch's flop counter.

    Raises:
        UserError: if the problem's code needs the values of tensors.
    """
    counter = FlopCounterMode(display=False, custom_mapping=GROUPED_FLOPS)
    try:
        with dry_run_model(problem) as model, sdpa_kernel(SDPBackend.MATH), counter:
            samples = first_samples(problem)
            problem.loss(model, samples).backward()
    except UserError:
        raise
    except Exception as error:
        raise needs_values(error) from error
    return counter.get_total_flops() / len(samples)


def needs_values(error: Exception) -> UserError:
    """Return the error for a problem whose pass over fake tensors has failed."""
    if "SparseTensorImpl" in str(error):
        fix = "set problem.fake=false, or give embeddings sparse=False to predict dense steps"
        return UserError(f"problem.fake=true gives tensors no values, which decide a sparse tensor's size: {fix}")
    operator = getattr(error, "func", None)
    cause = f"{operator} needs them" if operator else " ".join(describe_error(error).split())[:220]
    return UserError(
        f"problem.fake=true gives tensors no values, and the model or its loss then fails ({cause}): use code whose "
        "shapes and branches do not depend on values, or set problem.fake=false"
    )
