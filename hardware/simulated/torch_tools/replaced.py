"""Replaces functions and classes of a module for some threads."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any

from harness.environment.patching import patch


@contextmanager
def replaced(
    module: Any,
    meanings: Mapping[str, Callable],
    applies: Callable[[], bool],
    classes: Mapping[str, type] | None = None,
) -> Iterator[None]:
    """Replace names of `module` in all calls for which `applies()`, until the context ends.

    Args:
        module: a module or a class.
        meanings: the functions that are called instead, by name.
        applies: called at each call, in the calling thread.
        classes: the classes of what is made instead of an instance, by name, so that `isinstance` is right.
    """
    with ExitStack() as patches:
        for name, inside in meanings.items():
            outside: Any = getattr(module, name, None)  # `patch` refuses a missing name
            replacement = _make_switch(outside, inside, applies)
            if isinstance(outside, type):
                replacement = _make_switching_class(outside, replacement, (classes or {}).get(name, outside))
            patches.enter_context(patch(module, name, replacement))
        yield


def _make_switch(outside: Callable, inside: Callable, applies: Callable[[], bool]) -> Callable:
    def call(*arguments: Any, **options: Any) -> Any:
        return (inside if applies() else outside)(*arguments, **options)

    return call


def _make_switching_class(outside: type, make: Callable, inside_class: type) -> type:
    """Return a class that is called as `make` is.

    Its subclasses, some of which torch defines late, keep their own calls.
    """

    class Chosen(type(outside)):  # type: ignore[misc]
        """The metaclass that replaces the call."""

        def __call__(cls, *arguments: Any, **options: Any) -> Any:
            return make(*arguments, **options) if cls is replacement else super().__call__(*arguments, **options)

        def __instancecheck__(cls, thing: object) -> bool:
            if cls is replacement:
                return isinstance(thing, (outside, inside_class))
            return super().__instancecheck__(thing)

    replacement: type = Chosen(outside.__name__, (outside,), {"__doc__": outside.__doc__})
    return replacement
