"""Changes the modules and classes of libraries, such as torch, Hydra and Python's own.

A plain assignment would succeed after a library has renamed its target, and then have no effect. `patch` refuses it.

>>> import math
>>> with patch(math, "pi", 3):
...     math.pi, list_patches()[-1]
(3, 'math.pi')
"""

from types import ModuleType
from typing import Any, Self

from harness.errors import UserError

_ABSENT = object()
_applied: dict[Patch, None] = {}  # an ordered set; it is global, as the libraries are


class Patch:
    """A change that `patch` has made. As a context manager, it is undone at the end of the block."""

    def __init__(self, owner: Any, name: str, value: object) -> None:
        self._owner = owner
        self._name = name
        self._value = value
        self._original = vars(owner).get(name, _ABSENT)  # `getattr` would unwrap static methods, and inherit

    def __repr__(self) -> str:
        return f"{_name_owner(self._owner)}.{self._name}"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.undo()

    def is_overwritten(self) -> bool:
        """Return whether the attribute has got another value since this patch."""
        return vars(self._owner).get(self._name, _ABSENT) is not self._value

    def undo(self) -> None:
        """Restore the attribute as it was before this patch. Further calls do nothing."""
        if _applied.pop(self, _ABSENT) is _ABSENT:
            return
        if self._original is not _ABSENT:
            setattr(self._owner, self._name, self._original)
        elif self._name in vars(self._owner):
            delattr(self._owner, self._name)


def patch(owner: Any, name: str, value: object, *, may_be_missing: bool = False) -> Patch:
    """Replace an attribute of a library, from now until the returned patch is undone.

    Args:
        owner: a module, a class or a global object of the library.
        may_be_missing: adds the attribute if the library lacks it, as some of its builds or versions may.

    Raises:
        UserError: if the library lacks the attribute.
    """
    if not may_be_missing and not hasattr(owner, name):
        path = _name_owner(owner)
        library = path.partition(".")[0]
        fix = f"update Twinclock, or install a version of {library} that has it"
        raise UserError(f"Twinclock has to replace {path}.{name}, which the installed {library} does not have: {fix}")
    applied = Patch(owner, name, value)
    setattr(owner, name, value)
    _applied[applied] = None
    return applied


def list_patches() -> list[str]:
    """Return the dotted names of all that is patched in this process now, oldest first."""
    return [repr(applied) for applied in list(_applied)]


def _name_owner(owner: Any) -> str:
    if isinstance(owner, ModuleType):
        return owner.__name__
    kind = owner if isinstance(owner, type) else type(owner)
    return f"{kind.__module__}.{kind.__qualname__}"
