"""Times a mutex that two cores want, to find what it costs to sleep on it and to wake a sleeper."""

from functools import partial

import numpy as np

from harness.calibration import probes
from harness.errors import UserError
from harness.kernels.access import lock_words, open_mutex

HELD_NS = 200  # how long a core holds the mutex in `contended`; about as long as an update of a kernel does
TURNS = 200_000  # how often each core takes that mutex
LONG_NS = 700  # a release of a mutex that takes longer has woken a thread
QUICK = 3  # a release that takes less than this multiple of the median release has woken no thread
DOZE_NS = 1_000  # to see when a waiter falls asleep, a mutex is held for 0 to this many ns
DOZE_ROUNDS = 240  # the number of rounds over which that time grows


def time_mutex(cpus: tuple[int, int]) -> tuple[float, float, float, float]:
    """Return `wake_s`, `sleep_s`, `doze_s` and `futex_s` of `SharedMemory`, from two experiments.

    1. The time to wake a core depends on how it sleeps, which depends on how long it usually sleeps. So two cores
       contend for a mutex as they do in kernels (`contended`). From their turns, `woken` finds the time to wake a
       sleeping core (`wake_s`), and the time from then until that core runs (`sleep_s`).
    2. One core holds the mutex a little longer in each round, while the other one waits (`handed_over`). A slow release
       shows that the waiter has slept. That gives the time from finding the mutex held until sleeping (`doze_s`). The
       rounds in which the waiter stayed awake give the time of a system call on the mutex (`futex_s`).
    """
    wake_ns, sleep_ns = woken(*contended(cpus))
    releases, requests = handed_over(cpus, np.linspace(0, DOZE_NS, DOZE_ROUNDS, dtype=np.int64))
    release_begin_ns, release_end_ns = releases.T
    requested_ns, acquired_ns = requests.T
    waited_ns = release_begin_ns - requested_ns
    release_ns = release_end_ns - release_begin_ns
    has_waited = waited_ns > 0
    has_slept = release_ns > LONG_NS
    stayed_awake = has_waited & ~has_slept
    if not stayed_awake.any():
        raise UserError("a core that found a mutex held slept at once, which cannot be: measure when nothing else runs")
    # If a fraction f of the waiters stayed awake, the f-quantile of all waits is the time at which one falls asleep.
    doze_ns = float(np.quantile(waited_ns[has_waited], 1 - has_slept[has_waited].mean()))
    futex_ns = float(np.median([release_ns[stayed_awake], (acquired_ns - requested_ns)[stayed_awake]]))
    return 1e-9 * wake_ns, 1e-9 * sleep_ns, 1e-9 * doze_ns, 1e-9 * futex_ns


def woken(owner: np.ndarray, times: np.ndarray) -> tuple[float, float]:
    """Return the ns to wake a core that sleeps on a mutex, and the ns until it runs, given the result of `contended`.

    A woken core finds the mutex held again and goes back to sleep, so the holder has to wake it once more. If the
    holder has only quick turns between these two wake-ups, the time between them is what the woken core needed to run.

    Args:
        owner: the core of each turn, in the order of turns, shape (turns,).
        times: when the core acquired the mutex, began to release it and had released it, in ns, shape (turns, 3).

    Raises:
        UserError: if neither core slept.
    """
    _, release_begin_ns, release_end_ns = times.T
    release_ns = release_end_ns - release_begin_ns
    quick_ns = np.median(release_ns)  # the duration of a release that wakes no core
    wake_ups = np.flatnonzero(release_ns > LONG_NS)  # the indices of the turns whose release has woken the other core
    is_quick = release_ns < QUICK * quick_ns
    is_same_core = np.r_[True, owner[1:] == owner[:-1]]
    # Number the streaks of turns. A new one begins if the owner changes, or if a release is neither quick nor waking.
    streak = np.cumsum(~is_same_core | ~(is_quick | (release_ns > LONG_NS)))
    is_unbroken = streak[wake_ups[1:]] == streak[wake_ups[:-1]]  # whether two successive wake-ups share a streak
    if not is_unbroken.any():
        raise UserError("no core slept on a mutex that two wanted all the time: measure when nothing else runs")
    slept_ns = release_begin_ns[wake_ups[1:]] - release_end_ns[wake_ups[:-1]]  # from one wake-up to the next
    return float(release_ns[wake_ups].mean()), float(slept_ns[is_unbroken].mean())


def contended(cpus: tuple[int, int]) -> tuple[np.ndarray, np.ndarray]:
    """Let two cores take a mutex again and again. Return the owner and the times of each turn; see `woken`."""
    words = lock_words("global_mutex", 0)
    open_mutex(words)
    flag = np.zeros(1, np.int64)
    times = np.zeros((2, TURNS, 3))
    bodies = [partial(probes.contend_for_mutex_ns, flag, words.numpy(), HELD_NS, core_times) for core_times in times]
    probes.on_cores(cpus, bodies)
    owner = np.repeat((0, 1), TURNS)
    turns = times.reshape(-1, 3)
    order = np.argsort(turns[:, 0])  # by the time at which the mutex was acquired
    order = order[turns[order, 0] < times[:, -1, 0].min()]  # once a core has had its last turn, there is no contention
    return owner[order], turns[order]


def handed_over(cpus: tuple[int, int], held_ns: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Measure rounds in which one core holds a mutex for `held_ns[round]`, and another one asks for it meanwhile.

    Returns:
        when the holder began and finished releasing the mutex, and when the waiter requested and acquired it, in ns,
        shape (rounds, 2) each.
    """
    words = lock_words("global_mutex", 0)
    open_mutex(words)
    rounds = len(held_ns)
    flag = np.zeros(1, np.int64)
    releases = np.zeros((rounds, 2))
    requests = np.zeros((rounds, 2))
    hold = partial(probes.hold_mutex_ns, flag, words.numpy(), rounds, held_ns, releases)
    take = partial(probes.take_mutex_ns, flag, words.numpy(), rounds, requests)
    probes.on_cores(cpus, [hold, take])
    return releases, requests
