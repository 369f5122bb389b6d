"""Reads the signatures of functions, whatever their annotations name.

An annotation may name what only type checkers import, under `if TYPE_CHECKING:`. By default `inspect.signature`
evaluates annotations, and then raises a NameError. So ruff bans it elsewhere. `rules.hints_of` reads those of classes.
"""

import inspect
import threading
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from typing import Any

_LOCK = threading.RLock()  # no thread may take another's stand-in for the original


def read_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature of a function or class. An annotation that cannot be evaluated is a `ForwardRef` in it.

    >>> def loss(outputs: Tensor, scale: float = 1.0): ...
    >>> list(read_signature(loss).parameters)
    ['outputs', 'scale']
    """
    with suppress(TypeError):
        return inspect.signature(function, annotation_format=Format.FORWARDREF)  # noqa: TID251
    # No format can express `"Tensor" | None`, and `inspect` has no option to leave the annotations out.
    with _LOCK:
        names = vars(inspect)
        original = names["get_annotations"]
        names["get_annotations"] = lambda *arguments, **options: {}
        try:
            return inspect.signature(function)  # noqa: TID251
        finally:
            names["get_annotations"] = original
