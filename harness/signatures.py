"""Reads the signatures of functions, whatever their annotations name.

An annotation may name what only type checkers import, under `if TYPE_CHECKING:`. By default `inspect.signature`
evaluates annotations, and then raises a NameError. So ruff bans it elsewhere. `rules.hints_of` reads those of classes.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def read_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature of a function or class. An annotation that cannot be evaluated is a `ForwardRef` in it.

    >>> def loss(outputs: Tensor, scale: float = 1.0): ...
    >>> list(read_signature(loss).parameters)
    ['outputs', 'scale']
    """
    return inspect.signature(function, annotation_format=Format.FORWARDREF)  # noqa: TID251
