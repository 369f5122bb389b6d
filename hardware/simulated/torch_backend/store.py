"""The key-value store for the ranks' rendezvous, without sockets. A rank that waits for a key lets the others run."""
# mypy: disable-error-code="attr-defined, override, misc"

from collections import defaultdict, deque
from collections.abc import Sequence
from datetime import timedelta
from math import inf
from typing import Any

import torch.distributed as dist

from hardware.simulated.engine.activity import Signal, TimedOut
from hardware.simulated.engine.engine import Engine

TIMEOUT = timedelta(minutes=30)  # longer than torch's 300 s: a key that is never set is a deadlock, found at once
ROUND_TRIP_S = 1e-4  # the assumed time of a poll; if polls took no time, no other rank could ever end a polling loop
SLOWING = 1e-3  # a poll takes at least this fraction of its loop's time so far, so that long loops need few polls
ENDLESS_S = 1e6  # a loop that has polled so long will never end


class _Keys:
    """The content of a store, and for each key the signal that it exists."""

    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}
        self.queues: dict[str, deque[bytes]] = {}
        self.written = defaultdict[str, Signal](Signal)


class SimulatedStore(dist.Store):
    """The store of a run. Its operations happen in the order of virtual time, and take none unless they poll.

    Args:
        timeout: the timeout of waits; 0 for none.
        shares: another store with the same values; None for a new one.
    """

    def __init__(self, engine: Engine, timeout: timedelta = TIMEOUT, shares: SimulatedStore | None = None) -> None:
        super().__init__()
        self._engine = engine
        self.set_timeout(timeout)
        # the keys of each of a script's stores, by the store's name
        self._spaces: dict[str, _Keys] = defaultdict(_Keys) if shares is None else shares._spaces
        self._use_space("")
        self._views: list[SimulatedStore] = []  # keeps them alive: a PrefixStore holds only their C++ part
        self._answered = set[int]()  # hashes of the calls with their answers, in the present series of calls
        self._began_s = self._left_s = -inf  # when that series began, and when its last call ended

    def _use_space(self, space: str) -> None:
        keys = self._spaces[space]
        self._values = keys.values
        self._queues = keys.queues
        self._written = keys.written

    def view(self, timeout: timedelta = TIMEOUT) -> SimulatedStore:
        """Return a rank's own handle on the same values."""
        self._views.append(SimulatedStore(self._engine, timeout, self))
        return self._views[-1]

    def call(self, space: str, method: str, arguments: tuple) -> Any:
        """Call a method for a script, on the keys of one of its stores.

        A call polls, and takes time, if it gets the same answer as before and the rank has done nothing else meanwhile.
        """
        activity = self._engine.current
        if activity.now() != self._left_s:  # the rank has spent time since its last call, so a new series begins
            self._answered.clear()
            self._began_s = activity.local_s
        self._use_space(space)
        answer = getattr(self, method)(*arguments)
        call_hash = hash(repr((space, method, arguments, answer)))
        if call_hash in self._answered:
            polled_s = activity.local_s - self._began_s
            if polled_s > ENDLESS_S:
                message = f"deadlock: {activity.name} polls a store with {method}{arguments}, which never changes"
                self._engine.fail(message)
            activity.charge(max(ROUND_TRIP_S, SLOWING * polled_s))
        self._answered.add(call_hash)
        self._left_s = activity.local_s
        return answer

    def set(self, key: str, value: str | bytes) -> None:
        """Write a value."""
        self._engine.sync()
        self._values[key] = _to_bytes(value)
        self._announce(key)

    def _announce(self, key: str) -> None:
        if not self._written[key].happened:
            self._engine.happen(self._written[key])

    def get(self, key: str) -> bytes:
        """Return a value, after waiting until there is one."""
        self.wait([key])
        return self._values.get(key, b"")  # the key of a queue has no value

    def wait(self, keys: Sequence[str], timeout: timedelta | None = None) -> None:
        """Wait until all keys exist.

        Raises:
            DistStoreError: if that takes longer than the timeout, in virtual time.
        """
        self._engine.sync()
        timeout_s = (self.timeout if timeout is None else timeout).total_seconds() or inf
        give_up_s = self._engine.current.local_s + timeout_s
        left_s = timeout_s
        try:
            while missing := [key for key in keys if not self._has(key)]:  # one may be deleted before the rank wakes
                self._engine.wait(self._written[missing[0]], f"key {missing[0]!r} of the store", timeout_s=left_s)
                # The engine recognizes the default timeout by its exact value, and may then report a deadlock at once
                # (`USUAL_S`). So the time waited is subtracted only from other timeouts.
                left_s = timeout_s if timeout_s == TIMEOUT.total_seconds() else give_up_s - self._engine.current.local_s
        except TimedOut:
            message = f"wait timeout after {timeout_s * 1e3:.0f}ms of virtual time, keys: {', '.join(keys)}"
            raise dist.DistStoreError(message) from None

    def _has(self, key: str) -> bool:
        return key in self._values or key in self._queues

    def check(self, keys: Sequence[str]) -> bool:
        """Return whether all keys exist."""
        self._engine.sync()
        return all(map(self._has, keys))

    def add(self, key: str, amount: int) -> int:
        """Add to a number, 0 at first; return the sum."""
        self._engine.sync()
        try:
            total = int(self._values.get(key, b"0")) + amount
        except ValueError:
            raise dist.DistStoreError(f"add: the value of the key {key!r} is no integer") from None
        self.set(key, str(total))
        return total

    def append(self, key: str, value: str | bytes) -> None:
        """Append to a value, empty at first."""
        self._engine.sync()
        self.set(key, self._values.get(key, b"") + _to_bytes(value))

    def compare_set(self, key: str, expected: str | bytes, desired: str | bytes) -> bytes:
        """Write `desired` if the value is `expected`, an absent one counting as empty; return the value afterwards."""
        self._engine.sync()
        if self._values.get(key, b"") == _to_bytes(expected):
            self.set(key, desired)
        return self._values.get(key, _to_bytes(expected))

    def multi_get(self, keys: Sequence[str]) -> list[bytes]:
        """Return several values, after waiting until they exist."""
        return [self.get(key) for key in keys]

    def multi_set(self, keys: Sequence[str], values: Sequence[str | bytes]) -> None:
        """Write several values."""
        for key, value in zip(keys, values, strict=True):
            self.set(key, value)

    def queue_push(self, key: str, value: str | bytes) -> None:
        """Append a value to a queue."""
        self._engine.sync()
        self._queues.setdefault(key, deque()).append(_to_bytes(value))
        self._announce(key)

    def queue_pop(self, key: str, block: bool = True) -> bytes:
        """Remove the first value of a queue and return it, after waiting for one if `block`."""
        self.wait([key] if block else [])  # a wait for no key only lets earlier operations of other ranks happen
        if key not in self._queues:
            raise dist.QueueEmptyError("queue is empty")
        value = self._queues[key].popleft()
        if not self._queues[key]:
            del self._queues[key]
            self._withdraw(key)
        return value

    def queue_len(self, key: str) -> int:
        """Return the number of values in a queue."""
        self._engine.sync()
        return len(self._queues.get(key, ()))

    def _withdraw(self, key: str) -> None:
        if not self._has(key):
            del self._written[key]

    def has_extended_api(self) -> bool:
        """Return True: the store has `append`, `multi_get` and `multi_set`."""
        return True

    def delete_key(self, key: str) -> bool:
        """Delete a key; return whether it existed."""
        self._engine.sync()
        if key not in self._values:
            return False  # ranks that wait for it continue to wait
        del self._values[key]
        self._withdraw(key)
        return True

    def num_keys(self) -> int:
        """Return the number of keys."""
        self._engine.sync()
        return len(self._values)

    def list_keys(self) -> list[str]:
        """Return all keys."""
        self._engine.sync()
        return list(self._values)

    deleteKey, getNumKeys = delete_key, num_keys  # the names by which a PrefixStore calls them


def _to_bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else bytes(value)
