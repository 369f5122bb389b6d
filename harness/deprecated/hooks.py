"""The hooks and flags of `Algorithm` that `preflight`, `takes`, `compared_with` and `suggest_*` have replaced."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from algorithms.base import Algorithm
from harness.core.declarations.memory_use import MemoryUse, Saving
from harness.core.declarations.preflight import Axis, Preflight
from harness.deprecated.subclasses import defines_member
from harness.problems.base import Problem
from harness.rules import Component, Natural

ATTRIBUTES: dict[str, tuple[bool, str, str]] = {  # old attribute: (its value, the new attribute, the new value)
    "has_kernel": (True, "takes", "samples"),
    "visits_rows": (True, "takes", "rows"),
    "deals_samples": (True, "takes", "own"),
    "trains": (False, "compared_with", "nothing"),
    "own_baseline": (True, "compared_with", "itself"),
}
_running: ContextVar[tuple[tuple[int, str], ...]] = ContextVar("running", default=())  # (id of an algorithm, method)


class EarlierHooks(Component):
    """The defaults of the old hooks. `moved.py` adds them to `Algorithm`, where `super()` finds them."""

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

    def steadies(self: Any) -> list[str]:
        """Return settings that may keep the loss from rising."""
        return steadier_settings(self)

    def frees_memory(self: Any, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
        """Return settings that save memory."""
        return savings_of(self, problem, num_workers, use)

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


def adapt_flags(cls: type) -> None:
    """Set the class attributes that have replaced a class's old flags."""
    for name, (value, attribute, today) in ATTRIBUTES.items():
        if vars(cls).get(name) is value:
            setattr(cls, attribute, today)
    if vars(cls).get("takes_all"):
        cls.__annotations__["batch_size"] = Natural


def adapt_preflight(cls: type) -> None:
    """Give a class a `preflight` that also calls its old hooks."""
    _divert_method(cls, "preflight", _merge_hooks)


def adapt_steadies(cls: type) -> None:
    """Give a class a `suggest_steadier_settings` that calls its `steadies`."""
    _divert_method(cls, "suggest_steadier_settings", lambda self: self.steadies())


def adapt_frees_memory(cls: type) -> None:
    """Give a class a `suggest_savings` that calls its `frees_memory`."""

    def suggest_savings(self: Any, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
        return self.frees_memory(problem, num_workers, use)

    _divert_method(cls, "suggest_savings", suggest_savings)


def _divert_method(cls: Any, name: str, adapter: Callable[..., Any]) -> None:
    """Divert the outermost call of a method to an adapter. Old hooks then run once, also in a chain of `super()`."""
    own = vars(cls).get(name)
    own = getattr(own, "undiverted", own)  # `dataclass(slots=True)` creates a class again from its attributes

    def method(self: Algorithm, *arguments: Any, **options: Any) -> Any:
        if not _is_running(self, name):
            with _bypass_hooks(self, name):
                return adapter(self, *arguments, **options)
        usual = getattr(super(cls, self), name) if own is None else own.__get__(self, type(self))
        return usual(*arguments, **options)

    vars(method)["undiverted"] = own
    setattr(cls, name, method)


def _is_running(algorithm: Algorithm, name: str) -> bool:
    """Return whether a diverted method is running. cloudpickle cannot copy a closure that names `_running` itself."""
    return (id(algorithm), name) in _running.get()


@contextmanager
def _bypass_hooks(algorithm: Algorithm, name: str) -> Iterator[None]:
    """Let calls of an algorithm's diverted method reach the method itself in this block."""
    token = _running.set((*_running.get(), (id(algorithm), name)))
    try:
        yield
    finally:
        _running.reset(token)


def _merge_hooks(algorithm: Algorithm, problem: Problem, num_workers: int, epochs: float) -> Preflight:
    """Call `preflight`, and merge in the results of the old hooks."""
    call = partial(_call_hook, algorithm)
    call("check", problem)
    answer = algorithm.preflight(problem, num_workers, epochs)
    metrics = {**answer.metrics, **call("constants", num_workers)}
    call("check_workers", problem, num_workers)
    dtype = call("computes_in", problem.dtype)
    answer = replace(
        answer,
        axes=answer.axes or call("alike", num_workers),
        metrics=metrics,
        notes=[*answer.notes, *call("notices", problem, num_workers, epochs)],
        unused={**answer.unused, **call("without_effect")},
        compute_dtype=answer.compute_dtype if dtype == problem.dtype else dtype,
    )
    shares = [call("share", rank, num_workers) for rank in range(num_workers)]
    if shares == [(rank, num_workers) for rank in range(num_workers)]:
        return answer
    return _WithShares(**vars(answer), shares=shares)


def _call_hook(algorithm: Algorithm, hook: str, *arguments: Any) -> Any:
    """Call an algorithm's old hook, or else the default. A setting that has the name of a hook is none."""
    is_hook = overrides(algorithm, hook) and callable(getattr(algorithm, hook))
    return getattr(algorithm if is_hook else EarlierHooks(), hook)(*arguments)


def overrides(algorithm: Algorithm, hook: str) -> bool:
    """Return whether an algorithm overrides one of the old hooks."""
    return defines_member(type(algorithm), hook, ignored=[Algorithm])


def ask(algorithm: Algorithm, problem: Problem, num_workers: int, epochs: float) -> Preflight:
    """Call an algorithm's `preflight`."""
    return algorithm.preflight(problem, num_workers, epochs)


def steadier(algorithm: Algorithm) -> list[str]:
    """Return settings that may keep the loss from rising."""
    return algorithm.suggest_steadier_settings()


def steadier_settings(algorithm: Algorithm) -> list[str]:
    """Return settings that may keep the loss from rising, without asking the hook `steadies`."""
    with _bypass_hooks(algorithm, "suggest_steadier_settings"):
        return algorithm.suggest_steadier_settings()


def savings(algorithm: Algorithm, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    """Return settings that save memory."""
    return algorithm.suggest_savings(problem, num_workers, use)


def savings_of(algorithm: Algorithm, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    """Return settings that save memory, without asking the hook `frees_memory`."""
    with _bypass_hooks(algorithm, "suggest_savings"):
        return algorithm.suggest_savings(problem, num_workers, use)


def smallest_batch(algorithm: Algorithm) -> int:
    """Return the smallest `batch_size` that the other settings allow."""
    return algorithm.least_batch


def list_savings(self: Any, problem: Problem, num_workers: int, lacks: MemoryUse) -> list[Saving]:
    """Pass the `lacks` of `frees_memory` on as `use`."""
    return EarlierHooks.frees_memory(self, problem, num_workers, lacks)
