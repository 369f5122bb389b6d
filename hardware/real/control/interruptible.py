"""Runs work that may stay in native code for seconds, such as compiling, without delaying Ctrl-C."""

import threading
from collections.abc import Callable


def interruptible(work: Callable[[], None]) -> None:
    """Run `work` in its own thread and wait for it. Ctrl-C raises KeyboardInterrupt at once and abandons the work.

    Python handles signals in the main thread, between two bytecode instructions, and a compiler may execute no bytecode
    for seconds. Whatever `work` raises is raised again in the calling thread.
    """
    raised: list[BaseException] = []

    def run() -> None:
        try:
            work()
        except BaseException as error:
            raised.append(error)

    thread = threading.Thread(target=run, name="compiling", daemon=True)
    thread.start()
    thread.join()
    if raised:
        raise raised[0]
