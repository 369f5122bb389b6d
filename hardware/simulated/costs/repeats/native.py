"""Loads `signatures.cpp`, which is compiled when a simulation first needs it. Simulations also work without it.

The library replaces only torch's call of the dispatch mode, and the mode stays active. Torch chooses other operators
where no mode is active, so times would otherwise depend on whether a compiler is installed.

If the compiler rejects the source, its error is kept beside the compiled kernels, in `signatures-*.failed`. Delete that
file to try again.
"""

import ctypes
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from ctypes import POINTER, c_bool, c_char_p, py_object
from functools import cache
from pathlib import Path
from typing import Any

import torch

from hardware.simulated.costs.repeats.tally import ChargeTally
from hardware.simulated.torch_tools.compiling import CompilerFailed, NoCompiler, compiled, library_file
from harness.environment.torch_versions import is_tried

UNNUMBERED = -1  # the number of a call whose result has no signature, such as a sparse tensor
_NAME = "signatures"
_SOURCES = [Path(__file__).with_name("signatures.cpp")]


class Native:
    """The compiled library, which runs intercepted operators and numbers their signatures."""

    def __init__(self, file: Path) -> None:
        self._library = ctypes.PyDLL(str(file))
        self._library.twinclock_intercept.argtypes = c_char_p, c_char_p, c_bool, c_bool
        self._library.twinclock_watch.argtypes = py_object, py_object, py_object, c_bool, c_bool, POINTER(ChargeTally)
        torch.library.define("twinclock_meter::computed", "() -> Any[]")
        self._library.twinclock_load()

    def intercept(self, operator: Any, is_view: bool, may_wait: bool) -> None:
        """Let the library run an operator from now on, in threads that it watches."""
        schema = operator._schema
        self._library.twinclock_intercept(schema.name.encode(), schema.overload_name.encode(), is_view, may_wait)

    @contextmanager
    def watching(
        self,
        mode: object,
        charge: Callable[[int], bool],
        fail: Callable[[BaseException], None],
        sees_views: bool,
        sees_waits: bool,
        tally: ChargeTally | None = None,
    ) -> Iterator[None]:
        """Watch the calling thread in a block, whenever `mode` is its only dispatch mode.

        Args:
            charge: called with the number of each intercepted call, after it has run. If it returns False, the call
                goes to the mode too, which must take `computed()` in place of running it again.
            fail: called with an exception that `charge` has raised; the call then goes to the mode likewise.
            sees_views: whether `charge` is called for views.
            sees_waits: whether operators for which a host may wait go to the mode alone.
            tally: where the library repeats a charge by itself, once `charge` has set `repeat_s` for an equal call.
        """
        self._library.twinclock_watch(mode, charge, fail, sees_views, sees_waits, tally)
        try:
            yield
        finally:
            self._library.twinclock_unwatch()

    def computed(self) -> Any:
        """Return the result of the call that has just gone to the mode."""
        results = torch.ops.twinclock_meter.computed.default()
        return results[0] if len(results) == 1 else tuple(results) or None


@cache
def native() -> Native | None:
    """Return the library; None if it cannot be built, or if this version of torch was not tried."""
    refusal = library_file(_NAME, _SOURCES).with_suffix(".failed")
    if not is_tried() or refusal.exists():
        return None
    try:
        return Native(compiled(_NAME, _SOURCES))
    except CompilerFailed as error:
        if "error:" in error.reason:  # it would fail in every process, and takes seconds to do so
            with suppress(OSError):
                refusal.write_text(f"{error.compiler}: {error.reason}\n")
    except NoCompiler, OSError:
        pass
    return None
