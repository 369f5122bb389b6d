"""Random number generators that a dataset keeps itself, such as `self.rng = np.random.default_rng(0)`.

Without reseeding, each real worker would draw the same numbers from its copy, while simulated ranks would share one
generator.
"""

import pickle
import random
import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from types import FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np
import torch

from harness.libraries import LIBRARIES
from harness.state.lazy_names import list_names, read_globals, read_name
from twinclock_imports.users_modules import is_ours

_GENERATOR_TYPES = (torch.Generator, np.random.Generator, np.random.RandomState, random.Random)
# The libraries' global generators. `random.random` and `np.random.random` are bound methods of theirs.
_GLOBAL = (torch.default_generator, *(getattr(module.random, "__self__", None) for module in (np.random, random)))
_SKIPPED_TYPES = (str, bytes, int, float, torch.Tensor, np.ndarray, ModuleType, random.SystemRandom)
_MAX_OBJECTS, _MAX_ITEMS = 20_000, 200  # bound the search, since a dataset may list millions of samples


def generators_in_use(owner: object, use: Callable[[], object]) -> list[Any]:
    """Return all generators that an object refers to, if `use` draws from any of them; else []."""
    if not (generators := _find_reachable_generators(owner)):
        return []
    before = list(map(_pickle_state, generators))
    use()
    return generators if list(map(_pickle_state, generators)) != before else []


def reseed_(generators: Sequence[Any]) -> None:
    """Seed generators from Python's global one, so that they follow the random stream of the calling rank."""
    for generator in generators:
        seed = random.getrandbits(32)
        if isinstance(generator, torch.Generator):
            generator.manual_seed(seed)
        elif isinstance(generator, np.random.Generator):
            generator.bit_generator.state = type(generator.bit_generator)(seed).state
        else:
            generator.seed(seed)


def _find_reachable_generators(owner: object) -> list[Any]:
    """Return the generators that a breadth-first search finds, in an order that is the same in every process."""
    generators = []
    queue = deque([owner])
    visited = {id(generator): generator for generator in _GLOBAL}  # so the libraries' global generators are skipped
    while queue and len(visited) < _MAX_OBJECTS:
        value: Any = queue.popleft()
        if id(value) in visited or issubclass(type(value), _SKIPPED_TYPES):
            continue
        visited[id(value)] = value  # the reference keeps Python from reusing the id
        if issubclass(type(value), _GENERATOR_TYPES):
            generators.append(value)
        else:
            with suppress(ValueError, ReferenceError):  # an empty cell, or a dead weak reference
                queue.extend(islice(_list_referents(value), _MAX_ITEMS))
    return generators


def _list_referents(value: Any) -> Iterable[Any]:
    """Return the items of a container, the variables of a function, or the attributes and methods of an object."""
    if isinstance(value, dict | list | tuple):
        return value.values() if isinstance(value, dict) else value
    if isinstance(value, FunctionType):
        module = str(value.__module__)
        if module.partition(".")[0] in (*sys.stdlib_module_names, "torch", "numpy") or is_ours(module):
            return ()
        if value.__code__.co_name == "__annotate__":  # it evaluates a class's annotations, which training does not
            return ()
        cells = [cell.cell_contents for cell in value.__closure__ or ()]
        return [*cells, value.__defaults__, *_list_used_globals(value)]
    if isinstance(value, MethodType):
        return [value.__self__]
    if isinstance(value, partial):
        return value.func, value.args, value.keywords
    return [*type(value).__mro__[:-1], *getattr(value, "__dict__", {}).values()]  # [:-1] leaves out `object`


def _list_used_globals(function: FunctionType) -> list[Any]:
    """Return the globals that a function names, and those that it may read from a user's module, as in `noise.rng`."""
    values = read_globals(function)
    modules: list[ModuleType] = []
    for value in values:  # the list grows, so a package leads to its modules
        if _is_users_module(value) and value not in modules:
            modules.append(value)
            values += [read_name(vars(value), name) for name in list_names(function.__code__) if name in vars(value)]
    return values


def _is_users_module(value: Any) -> bool:
    if type(value) is not ModuleType or is_ours(value.__name__):
        return False
    file = vars(value).get("__file__")
    return not file.startswith(LIBRARIES) if file else "__path__" in vars(value)  # a package may be only a folder


def _pickle_state(generator: Any) -> bytes:
    return pickle.dumps(generator.get_state().numpy() if isinstance(generator, torch.Generator) else generator)
