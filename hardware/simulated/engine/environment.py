"""SimPy's environment, as the engine uses it."""

import heapq

import simpy


class Environment(simpy.Environment):
    """SimPy's environment with the time as a plain attribute, which is faster to read in every wait."""

    __slots__ = ("_now",)  # SimPy keeps the time in this attribute

    def cancel(self, event: simpy.Event) -> None:
        """Remove a scheduled event, so that the clock never advances to it."""
        self._queue[:] = [entry for entry in self._queue if entry[-1] is not event]  # (time, priority, id, event)
        heapq.heapify(self._queue)


# SimPy's `now` is a property that returns `_now`. With the slot's descriptor in its place, a read calls no Python code.
Environment.now = vars(Environment)["_now"]  # type: ignore[method-assign]
