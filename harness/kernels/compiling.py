"""Prints a line when numba begins to compile native kernels. Those of a simulated Hogwild run take longest."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

lazy from numba.core import event  # numba takes long to import

SENTENCE = "compiling native kernels: this can take a minute, and later runs reuse the built-in ones"


@contextmanager
def announced(say: Callable[[str], None]) -> Iterator[None]:
    """Call `say` once in this block, from the first thread that compiles. Kernels from numba's cache are silent."""

    class Listener(event.Listener):
        """Listens to numba's compilation events."""

        has_called = False

        def on_start(self, event: object) -> None:
            if not self.has_called:
                self.has_called = True
                say(SENTENCE)

        def on_end(self, event: object) -> None:
            return

    with event.install_listener("numba:run_pass", Listener()):
        yield
