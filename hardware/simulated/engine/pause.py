"""Pauses the simulated ranks while the runner evaluates, since they share the runner's random generators."""

import threading
import time

from harness.core.contract.monitor import Monitor

PATIENCE_S = 0.5  # seconds to wait for a rank to stop; if its step is longer, the next check tries again


class Pause:
    """Lets the main thread pause the simulated rank that is running.

    Attributes:
        is_wanted: whether the rank that runs should call `wait`.
        total_s: the host seconds of all pauses so far.
    """

    def __init__(self) -> None:
        self.is_wanted = False
        self.total_s = 0.0
        self._has_stopped = False
        self._changed = threading.Condition()

    @property
    def is_on(self) -> bool:
        """Whether the running rank has stopped, and waits for the main thread."""
        return self._has_stopped

    def offer(self, monitor: Monitor) -> None:
        """Pause the ranks and let the monitor evaluate, if the monitor asks for that. Call it in the main thread."""
        if not monitor.wants_pause():
            return
        with self._changed:
            try:
                self.is_wanted = True
                if self._changed.wait_for(lambda: self._has_stopped, PATIENCE_S):
                    begin_s = time.perf_counter()
                    monitor.evaluate()
                    self.total_s += time.perf_counter() - begin_s
            finally:
                self.is_wanted = self._has_stopped = False
                self._changed.notify_all()

    def wait(self) -> None:
        """Wait in a rank until the pause is over."""
        with self._changed:
            self._has_stopped = self.is_wanted  # false if the main thread has given up waiting meanwhile
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._has_stopped)
