"""Sets the number of threads in the BLAS libraries of NumPy, SciPy and other packages.

Such a library counts the CPUs once, when it is loaded. In a worker that is pinned later, a thread for each CPU of the
machine would spin on the worker's one core.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache

from threadpoolctl import LibController, ThreadpoolController

from harness.environment.system import allowed_cpus

# Each library reads its own variables in this order, and then OMP_NUM_THREADS.
_VARIABLES = {
    "openblas": ("OPENBLAS_NUM_THREADS", "GOTO_NUM_THREADS"),
    "mkl": ("MKL_NUM_THREADS",),
    "blis": ("BLIS_NUM_THREADS",),
}
_FOR_LATER_LIBRARIES = "OPENBLAS_DEFAULT_NUM_THREADS"  # OpenBLAS reads it when it is loaded, and users seldom set it
_NUM_CPUS = len(allowed_cpus())  # OpenBLAS lowers a user's number to this one


def set_blas_threads(num_threads: int) -> None:
    """Give this process's BLAS libraries a number of threads, unless one of the user's variables gives another.

    That includes each OpenBLAS that is loaded later, since many wheels bring their own. Pin the process first, so that
    new threads inherit its cores.
    """
    os.environ[_FOR_LATER_LIBRARIES] = str(_read_users_number("openblas") or num_threads)
    for library in _find_libraries(len(sys.modules)):
        _resize(library, _read_users_number(library.internal_api) or num_threads)


@contextmanager
def use_blas_threads(num_threads: int) -> Iterator[None]:
    """Do what `set_blas_threads` does for this block only, in a process that may be the user's own."""
    variable_before = os.environ.get(_FOR_LATER_LIBRARIES)
    threads_before = {library.filepath: library.num_threads for library in _find_libraries(len(sys.modules))}
    usual_threads = max(threads_before.values(), default=_NUM_CPUS)  # for libraries that are loaded in the block
    try:
        set_blas_threads(num_threads)
        yield
    finally:
        os.environ.pop(_FOR_LATER_LIBRARIES, None)
        if variable_before is not None:
            os.environ[_FOR_LATER_LIBRARIES] = variable_before
        for library in _find_libraries(len(sys.modules)):
            _resize(library, threads_before.get(library.filepath, usual_threads))


def _read_users_number(kind: str) -> int | None:
    """Return the number of threads that the user's variables give to a kind of library; None if they give none.

    A user's module may have set a variable after the library was loaded, so the library may not know of it.
    """
    for name in (*_VARIABLES.get(kind, ()), "OMP_NUM_THREADS"):
        number = os.environ.get(name, "").partition(",")[0].strip()  # OpenMP takes a list, for nested regions
        if number.isdecimal() and int(number) > 0:
            return min(int(number), _NUM_CPUS)
    return None


@lru_cache(maxsize=1)
def _find_libraries(num_modules: int) -> list[LibController]:
    """Return the loaded BLAS libraries. `num_modules` is the cache's key, so only an import repeats the slow search."""
    return ThreadpoolController().select(user_api="blas").lib_controllers


def _resize(library: LibController, num_threads: int) -> None:
    if library.num_threads == num_threads:
        return  # after a fork, any call would make OpenBLAS start a thread for each CPU again, and these spin at first
    library.set_num_threads(num_threads)
    if hasattr(library, "clear_controlling_thread"):  # or threadpoolctl 3.8 would ignore the calls of other threads
        library.clear_controlling_thread()
