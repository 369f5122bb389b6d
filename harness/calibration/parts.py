"""The parts of a calibration, which are groups of measurements, and which of them a run needs."""

from collections.abc import Iterable
from types import SimpleNamespace
from typing import cast

from algorithms.base import Algorithm
from hardware.base import Hardware
from harness.problems.base import Problem
from twinclock_imports.users_modules import is_ours

CORES = "cores"  # matmuls, bandwidth, and the start and the barriers of workers
SIBLINGS = "hyperthreads"
STEPS = "operators"  # torch's operators, passes, batches and optimizers
MESSAGES = "messages"  # messages and collectives between two workers, over gloo
CREWS = "larger collectives"  # messages and collectives between more than two workers, over gloo
SHARED = "shared memory"  # all messages, collectives and time slices with `hardware.transport=shared_memory`
FSDP = "FSDP"
DDP = "DDP"
PIPELINES = "pipelines"
BACKGROUND = "time slices"  # how long a worker's background activity waits for the core while the worker computes
KERNELS = "native kernels"
CACHES = "caches"  # main memory, cache lines, atomic operations and spin locks
MUTEXES = "mutexes"
SHARING = "shared models"  # native kernels that contend for cache lines
LIBRARIES = (FSDP, DDP, PIPELINES)
WITH_GLOO = (CORES, SIBLINGS, STEPS, MESSAGES, CREWS, *LIBRARIES, BACKGROUND, KERNELS, CACHES, MUTEXES, SHARING)
ALL = (*WITH_GLOO, SHARED)
OF_GLOO = frozenset((MESSAGES, CREWS, BACKGROUND))  # the parts that `SHARED` replaces
FOR_SCRIPTS = frozenset((CORES, STEPS, MESSAGES, CREWS, *LIBRARIES))  # what a script under the launcher may need

# Measuring a key also measures these parts again, since its fit needs their times, or times taken at the same moment.
MEASURED_WITH = {CREWS: {MESSAGES}, SHARING: {KERNELS, CACHES}}
# What a built-in algorithm or inner algorithm needs beyond steps and messages, by the name of its class.
EXTRAS = {
    "ADPSGD": {BACKGROUND},
    "DDP": {DDP},
    "FSDP": {FSDP},
    "InnerFSDP": {FSDP},
    "InnerParallel3D": set(LIBRARIES),
    "ModelParallel": {PIPELINES},
    "Parallel3D": set(LIBRARIES),
    "Pipeline": {PIPELINES},
}


def find_needed_parts(algorithm: Algorithm, problem: Problem, hardware: Hardware, ranks: int) -> set[str]:
    """Return the parts that decide the times of a run and its baselines. A user's algorithm may need any part.

    Args:
        ranks: the number of workers and servers together.
    """
    needed = _find_parts_with_gloo(algorithm, problem, hardware, ranks)
    return replace_gloo(needed, getattr(getattr(hardware, "protocol", None), "transport", "gloo"))


def replace_gloo(needed: set[str], transport: str) -> set[str]:
    """Return the parts that a run needs over a transport, given those that it would need over gloo."""
    if transport == "gloo" or needed.isdisjoint(OF_GLOO):
        return needed
    return (needed - OF_GLOO) | {SHARED}


def _find_parts_with_gloo(algorithm: Algorithm, problem: Problem, hardware: Hardware, ranks: int) -> set[str]:
    components = [component for component in (algorithm, algorithm.known_settings.inner) if component is not None]
    if not all(is_ours(type(component).__module__) for component in components):
        return set(WITH_GLOO)
    needed = {CORES}
    for component in components:
        needed.update(EXTRAS.get(type(component).__name__, ()))
    has_kernel = type(problem).kernel is not Problem.kernel  # asks the class, since `problem.kernel` would load data
    if has_kernel:  # the baseline is a native kernel, whatever the algorithm
        needed |= {KERNELS, CACHES}
    if not (has_kernel and _is_native(algorithm, problem)):
        needed.add(STEPS)
    if algorithm.needs_shared_memory:
        needed.add(CACHES)
        if has_kernel and ranks > 1:
            needed.add(SHARING)
        if algorithm.known_settings.locking not in ("none", "atomic"):
            needed.add(MUTEXES)
    elif algorithm.max_workers != 1:
        needed |= {MESSAGES, CREWS} if ranks > 2 else {MESSAGES}
    memory = getattr(hardware, "memory", None)
    if memory is not None and (memory.pairs or ranks > memory.places):  # two ranks share a core, by choice or by need
        needed.add(SIBLINGS)
    return needed


def _is_native(algorithm: Algorithm, problem: Problem) -> bool:
    """Return whether a run on a problem with a kernel surely uses no operators of torch to train.

    The algorithm is asked about a stand-in, since the real kernel loads its data, which is too slow for a sweep's jobs.
    """
    with_kernel = cast(Problem, SimpleNamespace(kernel=object()))
    return is_ours(type(problem).__module__) and algorithm.releases_gil(with_kernel)


def add_companions(parts: Iterable[str]) -> set[str]:
    """Return parts together with those that are measured with them."""
    measured: set[str] = set()
    for part in parts:
        measured |= {part, *MEASURED_WITH.get(part, ())}
    return measured


def list_parts(parts: Iterable[str]) -> str:
    """Return the names of parts in their usual order, for a message."""
    return ", ".join(sorted(parts, key=ALL.index))
