"""A worker's barrier and locks, which `Worker` and its attributes use."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from harness.core.contract.place import Place
from harness.errors import UserError


class Synchronization:
    """Wraps the barrier and the locks, and refuses calls that would deadlock. Create it in the worker's thread."""

    def __init__(self, place: Place, num_workers: int) -> None:
        self._place = place
        self._num_workers = num_workers
        self._thread = threading.get_ident()
        self._own = threading.local()  # for each thread, the names of the locks that it holds

    def in_background(self) -> bool:
        """Return whether the caller is a background activity, and not the worker itself."""
        return threading.get_ident() != self._thread

    def check_thread(self, call: str) -> None:
        """Raise a UserError if the caller is a background activity."""
        if self.in_background():
            raise UserError(f"worker.{call} must be called by the worker itself, not by a background activity")

    def barrier(self) -> None:
        """Wait at a barrier of all workers."""
        self.check_thread("barrier()")
        if self._num_workers > 1:
            self._place.meet(self._num_workers)

    @contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """Hold the lock with this name."""
        held_locks: set[str] = self._own.__dict__.setdefault("locks", set())
        if name in held_locks:
            raise UserError(f"worker.lock({name!r}) is held by its caller already: leave it before taking it again")
        with self._place.lock(name):
            held_locks.add(name)
            try:
                yield
            finally:
                held_locks.remove(name)
