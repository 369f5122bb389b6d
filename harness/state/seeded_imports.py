"""Imports users' modules under seeded generators, so that a `random_split` at the top of one is the same everywhere.

The seed follows from the module's name, so two modules do not draw the same numbers. The modules that it imports go on
with its random numbers, as in a script. So the order of imports matters, and a worker repeats that of its parent.
Imports belong to the process; hence the global state.
"""

import pkgutil
import sys
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from harness.state.random_streams import GeneratorStates, seed_generators

random_modules: list[str] = []  # the modules whose import has used the generators, in order


@contextmanager
def seed_import(module: str) -> Iterator[None]:
    """Run a block that imports a module. If the module seeds the generators itself, its seed stays in force."""
    if module in sys.modules:
        yield
        return
    before = GeneratorStates.now()
    seed_generators(zlib.crc32(module.encode()))
    seeded = GeneratorStates.now()
    try:
        yield
    finally:
        if seeded.have_advanced():
            random_modules.append(module)
        else:
            before.restore()


def repeat_imports(modules: Iterable[str]) -> None:
    """Import the `random_modules` of another process. A failure is reported later, if this process needs the module."""
    for module in modules:
        with suppress(Exception), seed_import(module):
            pkgutil.resolve_name(module)
