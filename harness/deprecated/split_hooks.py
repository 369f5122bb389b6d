"""Adapts subclasses that override one of the methods which `describe_split` has replaced."""

from dataclasses import replace
from typing import Any

from algorithms.parts.parallelize.settings import Parallelism
from harness.deprecated.hooks import _divert_method
from harness.deprecated.subclasses import defines_member
from harness.errors import UserError
from twinclock_imports.users_modules import is_ours


def adapt_mesh(cls: type) -> None:
    """Give a class a `describe_split` that calls its `axes` or its `shards`."""
    _divert_method(cls, "describe_split", _describe_with_own_mesh)


def _describe_with_own_mesh(self: Any, num_workers: int) -> Parallelism:
    return replace(self.describe_split(num_workers), axes=self.axes(num_workers))


def refuse_overrides(cls: Any) -> None:
    """Let a class's `preflight` refuse a run in which our training loop would ignore its override."""
    if hasattr(cls, "train") and not is_ours(cls.train.__module__):
        return  # its own loop may call the method

    def refuse_run(self: Any, *arguments: Any, **options: Any) -> None:
        names = ("pieces", "uses_sequence_parallel", "pipeline", "algorithm", "_algorithm")
        name = next(each for each in names if defines_member(cls, each))
        raise UserError(f"{cls.__qualname__}.{name} is no longer called: override `describe_split` instead")

    cls.preflight = refuse_run
