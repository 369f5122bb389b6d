"""A component refuses settings that break the rules of their types, however deep a rule stands, and no others."""

import math
from dataclasses import dataclass, replace
from typing import Annotated, Literal, Optional

import pytest

from harness.errors import UserError
from harness.rules import BelowOne, Component, Count, Fraction, Natural, Positive, Why, Within


@dataclass(frozen=True)
class Ball(Component):
    radius: Positive = 1.0
    colour: Literal["red", "green"] = "red"
    bounce: BelowOne = 0.5
    filled: Fraction = 0.5
    owners: list[Natural] | None = None
    price: Count | None = None
    age: Optional[Natural] = None  # noqa: UP045 - the older spelling, which is another type
    filling: Annotated[Literal["air", "helium"], Why("water is too heavy")] = "air"
    patches: list[Annotated[int, Within(0, 3), Why("more would leak")]] | None = None


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("radius", 0.0),
        ("radius", math.nan),
        ("colour", "blue"),
        ("bounce", 1.0),
        ("bounce", -0.1),
        ("filled", 0.0),
        ("filled", 1.1),
        ("owners", [0, 1, -1]),
        ("price", 0),
        ("age", -1),
    ],
)
def test_a_value_that_breaks_its_rule_is_refused_by_name(field, value):
    with pytest.raises(UserError, match=rf"^{field} must be "):
        replace(Ball(), **{field: value})


@pytest.mark.parametrize(
    ("field", "value", "reason"), [("filling", "water", "water is too heavy"), ("patches", [1, 4], "more would leak")]
)
def test_a_refusal_gives_the_reason_of_the_rule(field, value, reason):
    with pytest.raises(UserError, match=rf"^{field} must be .*: {reason}, got "):
        replace(Ball(), **{field: value})


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("radius", 1e-9),
        ("colour", "green"),
        ("bounce", 0.0),
        ("filled", 1.0),
        ("owners", [0]),
        ("price", 1),
        ("age", 0),
        ("filling", "helium"),
        ("patches", [0, 3]),
    ],
)
def test_inclusive_bounds_are_accepted(field, value):
    assert getattr(replace(Ball(), **{field: value}), field) == value
