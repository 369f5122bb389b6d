"""Lets ranks that are threads take turns in one process, as the first launcher did.

Each rank has its own environment, arguments, modules of the script's folder, random generators, default dtype and
working directory. They are swapped whenever another rank runs. C's environment is shared.
"""
# mypy: disable-error-code="attr-defined"

import os
import random
import sys
import threading
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import takewhile
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np
import torch

from hardware.launcher.common.script import Exited
from harness.errors import TwinclockError, UserError, WorkerFailed
from twinclock_imports import ROOT

_MODULE_LOCKS: dict[str, Any] = sys.modules["_frozen_importlib"]._module_locks  # Python's, by name: weak references
_INSTALLED = {"site-packages", "dist-packages"}
_SIMULATOR = os.path.join(ROOT, "hardware", "")


class RankProcess:
    """One rank's copy of the state that a process has only once."""

    def __init__(
        self, rank: int, seed: int, environment: Mapping[str, str], script: Path, arguments: Sequence[str]
    ) -> None:
        self._rank = rank
        self._script = script.absolute()
        self._folder = script.resolve().parent
        self._environment = {os.fsencode(key): os.fsencode(value) for key, value in environment.items()}
        self._arguments = [str(script), *arguments]
        self._main = ModuleType("__main__")
        vars(self._main).update(__file__=str(self._script), __builtins__=__builtins__)
        self._modules: dict[str, ModuleType] = {"__main__": self._main}
        self._importing: dict[str, Any] = {}  # the locks of the modules that it is importing
        number = int(np.random.SeedSequence((seed, rank)).generate_state(1)[0])
        self._random = random.Random(number).getstate()
        self._numpy = np.random.RandomState(number).get_state()
        self._torch = torch.Generator().manual_seed(number).get_state()
        self._dtype = torch.get_default_dtype()
        self._directory = os.getcwd()

    def enter(self) -> None:
        """Give the process this rank's state."""
        os.environ._data = os.environb._data = self._environment
        sys.argv = self._arguments
        sys.modules.pop("__main__", None)
        sys.modules.update(self._modules)  # behind all others, `__main__` first
        _MODULE_LOCKS.update(self._importing)
        random.setstate(self._random)
        np.random.set_state(self._numpy)
        torch.set_rng_state(self._torch)
        if torch.get_default_dtype() != self._dtype:
            torch.set_default_dtype(self._dtype)
        if os.getcwd() != self._directory:
            os.chdir(self._directory)

    def leave(self) -> None:
        """Save the state of the process as this rank's."""
        self._random = random.getstate()
        self._numpy = np.random.get_state()
        self._torch = torch.get_rng_state()
        self._dtype = torch.get_default_dtype()
        self._directory = os.getcwd()
        self._modules = self._find_own_modules()
        me = threading.get_ident()
        self._importing = {name: ref for name, ref in [*_MODULE_LOCKS.items()] if getattr(ref(), "owner", None) == me}
        for name in self._importing:
            del _MODULE_LOCKS[name]
        for name in self._modules:
            sys.modules.pop(name, None)

    def run(self) -> None:
        """Run the script, as the module `__main__`.

        Raises:
            Exited: if it leaves with another status than 0.
            WorkerFailed: if it raises; the details are the script's part of the traceback.
        """
        try:
            code = compile(self._script.read_bytes(), str(self._script), "exec")
            exec(code, vars(self._main))
        except SystemExit as request:
            if request.code not in (None, 0):
                status = request.code if isinstance(request.code, int) else 1
                words = "" if isinstance(request.code, int) else f": {request.code}"
                raise Exited(f"rank {self._rank} exited with status {status}{words}", status) from None
        except WorkerFailed as error:
            raise WorkerFailed(str(error), _format_traceback(error)) from error
        except UserError as error:
            raise UserError(f"{error}{self._describe_place(error)}") from error
        except TwinclockError:
            raise
        except Exception as error:
            raise WorkerFailed(
                f"rank {self._rank} failed: {type(error).__name__}: {error}", _format_traceback(error)
            ) from error

    def names(self) -> set[bytes]:
        """Return the names of this rank's environment variables."""
        return {*self._environment}

    def _describe_place(self, error: Exception) -> str:
        """Return the line in the script's folder at which an error was raised."""
        frames = traceback.extract_tb(error.__traceback__)
        own = [frame for frame in frames if Path(frame.filename).resolve().is_relative_to(self._folder)]
        return f", at {os.path.relpath(own[-1].filename)}:{own[-1].lineno}" if own else ""

    def _find_own_modules(self) -> dict[str, ModuleType]:
        """Return the script's modules, in the order of their imports."""
        since = list(takewhile("__main__".__ne__, reversed(sys.modules)))  # no Python code: other threads may import
        found = {name: sys.modules[name] for name in reversed(since)}
        own = {name: it for name, it in found.items() if self._modules.get(name) is it or self._is_own(it)}
        return {"__main__": sys.modules.get("__main__", self._main)} | own

    def _is_own(self, module: ModuleType) -> bool:
        """Return whether a module lies in the script's folder, and not in a package that is installed there."""
        file = getattr(module, "__file__", None)
        places = [file] if file else [*getattr(module, "__path__", ())]  # a folder without __init__.py has no file
        paths = [Path(place).resolve() for place in places]
        return bool(paths) and all(
            path.is_relative_to(self._folder) and not _INSTALLED & {*path.parts} for path in paths
        )


@contextmanager
def processes(folder: Path, ranks: Sequence[RankProcess]) -> Iterator[None]:
    """Let the ranks of a script in `folder` take turns in this block, and restore the process afterwards."""
    environment = os.environ._data
    arguments = sys.argv
    main = sys.modules["__main__"]
    random_state = random.getstate()
    numpy_state = np.random.get_state()
    dtype = torch.get_default_dtype()
    directory = os.getcwd()
    path = [*sys.path]
    sys.path.insert(0, str(folder.resolve()))
    try:
        yield
    finally:
        os.chdir(directory)
        os.environ._data = os.environb._data = environment
        _restore_environment(environment, set().union(*(rank.names() for rank in ranks)))
        sys.argv = arguments
        sys.modules["__main__"] = main
        sys.path[:] = path
        random.setstate(random_state)
        np.random.set_state(numpy_state)
        torch.set_default_dtype(dtype)


def _restore_environment(environment: Mapping[bytes, bytes], names: set[bytes]) -> None:
    """Restore C's environment, which the ranks' assignments have changed too."""
    for name in names - {*environment}:
        os.unsetenv(name)
    for name, value in environment.items():
        os.putenv(name, value)


def _format_traceback(error: Exception) -> str:
    """Return the traceback from the script down to where the simulator begins."""
    report = traceback.TracebackException.from_exception(error)
    frames = report.stack[1:]
    ours = (i for i, frame in enumerate(frames) if frame.filename.startswith(_SIMULATOR))
    report.stack = traceback.StackSummary.from_list(frames[: next(ours, None)])
    return "".join(report.format())
