"""Deprecated hooks of `Algorithm`, which keep users' algorithms for earlier versions working.

`Algorithm.preflight` replaces all of them. No algorithm of this project has any of these hooks.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from harness.core.contract.preflight import Axis, Preflight
from harness.rules import Component, Natural

if TYPE_CHECKING:
    from algorithms.base import Algorithm
    from harness.problems.base import Problem

ATTRIBUTES: dict[str, tuple[bool, str, str]] = {  # old attribute: (its value, the new attribute, the new value)
    "has_kernel": (True, "takes", "samples"),
    "visits_rows": (True, "takes", "rows"),
    "deals_samples": (True, "takes", "own"),
    "trains": (False, "compared_with", "nothing"),
    "own_baseline": (True, "compared_with", "itself"),
}
_ASKED = ("check", "check_workers", "constants", "computes_in", "alike", "notices", "without_effect", "share")


class EarlierHooks(Component):
    """Lets subclasses override the hooks of earlier versions, and call them by `super()`.

    `harness.deprecated.moved` adds `steadies` and `frees_memory`, which are functions of `algorithms.parts.advice` now.
    """

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for name, (value, attribute, today) in ATTRIBUTES.items():
            if vars(cls).get(name) is value:
                setattr(cls, attribute, today)
        if vars(cls).get("takes_all"):
            cls.__annotations__["batch_size"] = Natural

    def share(self, rank: int, num_workers: int) -> tuple[int, int]:
        """Return the index of this worker's batch within a step, and the number of batches in the step."""
        return rank, num_workers

    def alike(self, num_workers: int) -> Sequence[Axis]:
        """Return the mesh of the workers."""
        return ()

    def constants(self, num_workers: int) -> dict[str, float]:
        """Return the algorithm's constant metrics for the summary."""
        return {}

    def check(self, problem: Problem) -> None:
        """Refuse a problem that the algorithm cannot train."""

    def check_workers(self, problem: Problem, num_workers: int) -> None:
        """Refuse a number of workers that the algorithm cannot use."""

    def notices(self, problem: Problem, num_workers: int, epochs: float) -> list[str]:
        """Return warnings to print before the run."""
        return []

    def without_effect(self) -> dict[str, str]:
        """Return the settings that have no effect, each with the reason."""
        return {}

    def computes_in(self, dtype: str) -> str:
        """Return the dtype of matmuls."""
        return dtype

    def bytes_per_update(self, problem: Problem, weights: Any, num_workers: int) -> float | None:
        """Return the bytes that all ranks send per update. The harness no longer calls this."""
        return None

    def staleness_bound(self, num_workers: int) -> int | None:
        """Return the largest staleness of a gradient. The harness no longer calls this."""
        return None

    @property
    def observes_own(self) -> bool:
        """Whether each worker reports a model of its own, or a shard of one, for evaluation."""
        return self.decentralised or self.splits_model  # type: ignore[attr-defined]

    @property
    def least_batch(self) -> int:
        """The smallest `batch_size` that the other settings allow."""
        return getattr(self, "micro_batches", 1)


@dataclass(frozen=True)
class _WithShares(Preflight):
    """A `Preflight` that assigns batches to workers as the deprecated hook `share` does."""

    shares: Sequence[tuple[int, int]] = ()

    def batch_of(self, rank: int, num_workers: int) -> tuple[int, int]:
        return self.shares[rank]


def overrides(algorithm: Algorithm, hook: str) -> bool:
    """Return whether an algorithm overrides one of the deprecated hooks."""
    return any(hook in vars(each) for each in type(algorithm).__mro__ if each is not EarlierHooks)


def ask(algorithm: Algorithm, problem: Problem, num_workers: int, epochs: float) -> Preflight:
    """Call an algorithm's `preflight`, and merge in the results of the deprecated hooks that it overrides.

    Raises:
        UserError: if the algorithm refuses the problem, the number of workers or the budget.
    """
    if not any(overrides(algorithm, hook) for hook in _ASKED):
        return algorithm.preflight(problem, num_workers, epochs)
    algorithm.check(problem)
    answer = algorithm.preflight(problem, num_workers, epochs)
    metrics = {**answer.metrics, **algorithm.constants(num_workers)}
    algorithm.check_workers(problem, num_workers)
    dtype = algorithm.computes_in(problem.dtype)
    answer = replace(
        answer,
        axes=answer.axes or algorithm.alike(num_workers),
        metrics=metrics,
        notes=[*answer.notes, *algorithm.notices(problem, num_workers, epochs)],
        unused={**answer.unused, **algorithm.without_effect()},
        compute_dtype=answer.compute_dtype if dtype == problem.dtype else dtype,
    )
    shares = [algorithm.share(rank, num_workers) for rank in range(num_workers)]
    if shares == [(rank, num_workers) for rank in range(num_workers)]:
        return answer
    return _WithShares(**vars(answer), shares=shares)
