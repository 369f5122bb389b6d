"""The values that settings could take, and their checks. Components now declare both with `Literal` and `Annotated`."""

from collections.abc import Collection
from dataclasses import fields
from typing import Any

from algorithms.parts.shared_memory.layout import LAYOUTS
from algorithms.parts.shared_memory.precision import PRECISIONS
from harness.errors import require
from harness.kernels.access import LOCKING
from harness.rules import check, hints_of

BALANCES = ("layers", "parameters", "flops", "measured")
CONSISTENCIES = ("synchronous", "backup_workers", "asynchronous", "bounded_staleness")
DTYPES = ("float32", "float64", "bfloat16", "float16")
GPU_BACKENDS = ("nccl", "gloo")
ORDERS = ("index", "storage", "permuted")
PIN_POLICIES = ("spread", "fill")
POPULARITIES = ("zipf", "uniform")
CPU_INDEX = "https://download.pytorch.org/whl/cpu"
ROUNDS = 7
STRATEGIES = ("grid", "random", "successive_halving", "asha")
TORCHRUN_BACKENDS = ("gloo", "nccl")
WEIGHTINGS = ("metropolis", "uniform")


def check_balance(balance: str) -> None:
    """Refuse an unknown `algorithm.balance`."""
    _one_of(BALANCES, "algorithm.balance", balance)


def check_layout(layout: str) -> None:
    """Refuse an unknown `algorithm.layout`."""
    _one_of(LAYOUTS, "algorithm.layout", layout)


def check_locking(locking: str) -> None:
    """Refuse an unknown `algorithm.locking`."""
    _one_of(LOCKING, "algorithm.locking", locking)


def check_passes(passes: int) -> None:
    """Refuse fewer than one step of gradient accumulation."""
    require(passes >= 1, "algorithm.accumulate", "must be >= 1", passes)


def check_pin_policy(field_name: str, policy: str) -> None:
    """Refuse an unknown policy of pinning workers to cores."""
    _one_of(PIN_POLICIES, field_name, policy)


def check_precision(precision: str, quantum: float) -> None:
    """Refuse an unknown `algorithm.precision`, or a quantum that is not positive."""
    _one_of(PRECISIONS, "algorithm.precision", precision)
    require(quantum > 0, "algorithm.quantum", "must be > 0", quantum)


def check_split(split: Any, group: str) -> None:
    """Refuse settings of a split of the data that break the rules of their annotations."""
    for field in fields(split):
        check(getattr(split, field.name), hints_of(split.__class__)[field.name], f"{group}.{field.name}")


def _one_of(values: Collection[str], field: str, value: str) -> None:
    require(value in values, field, f"must be one of {', '.join(values)}", value)
