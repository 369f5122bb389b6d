"""The locks of worker processes exclude threads and processes, with Linux's calls and with those of POSIX."""

import errno
import fcntl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from hardware.real.control import locks
from hardware.real.cores.segment import Segment

# Holds the bytes of locks until its input ends.
OTHER = """
import fcntl, sys
file, *offsets = map(int, sys.argv[1:])
for offset in offsets:
    fcntl.lockf(file, fcntl.LOCK_EX, 1, offset)
    print(flush=True)
sys.stdin.read()
"""


@pytest.fixture(params=["this system", "POSIX"])
def shared(request, monkeypatch):
    if request.param == "POSIX":
        monkeypatch.setattr(locks, "is_linux", lambda: False)
    monkeypatch.setattr(locks.SharedLocks, "_watch", lambda _: None)  # its thread would outlive the test
    segment = Segment()
    return locks.SharedLocks(segment, 60.0, print), segment


def start_holder(segment, *names):
    command = [sys.executable, "-IS", "-c", OTHER, *map(str, [segment.fd, *map(locks._find_offset, names)])]
    other = subprocess.Popen(command, pass_fds=[segment.fd], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    other.stdout.readline()
    return other


def test_a_lock_excludes_other_threads_and_no_other_lock(shared):
    ours, _ = shared
    with ThreadPoolExecutor(1) as other:
        assert ours.try_acquire("a")
        assert [*other.map(ours.try_acquire, "ab")] == [False, True]
        waiting = other.submit(ours.acquire, "a", "the other thread")
        ours.release("a")
        waiting.result()
        assert not ours.try_acquire("a")


def test_the_lock_of_a_killed_process_is_free(shared):
    ours, segment = shared
    with start_holder(segment, "a") as other:
        assert not ours.try_acquire("a")
        other.kill()
        ours.acquire("a", "the test")
    ours.release("a")


def test_a_wait_goes_on_when_the_kernel_suspects_a_deadlock(monkeypatch):
    """POSIX locks belong to processes, so the kernel cannot know that another thread will release one."""

    def lock(*arguments):
        if answers:
            raise answers.pop()
        lockf(*arguments)

    answers, lockf = [OSError(errno.EDEADLK, "Resource deadlock avoided")], fcntl.lockf
    monkeypatch.setattr(fcntl, "lockf", lock)
    held = locks._ProcessBytes(Segment())
    held.lock(7, waits=True)
    assert not answers
    with pytest.raises(BlockingIOError):
        held.lock(7, waits=False)
