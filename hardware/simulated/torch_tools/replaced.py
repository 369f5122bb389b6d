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
        classes: for each replaced class, by name, the class of the objects made instead, so that `isinstance` works.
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
    """Return a subclass of `outside` whose call runs `make`, and whose `isinstance` also accepts `inside_class`.

    Subclasses of the result, some of which torch defines late, are constructed as usual.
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
