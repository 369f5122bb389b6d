"""Waits for what is slow, as on a machine whose cores other programs keep busy, and ends what hangs."""

import os
import signal
import subprocess
import time
from contextlib import contextmanager

PATIENCE_S = 300.0  # many times what anything here takes on busy cores; only what hangs lasts as long


def impatient():
    """Progress that ends a run that hangs, as Ctrl-C would; worker processes may have to compile first."""
    end_s = time.monotonic() + PATIENCE_S

    def progress(samples):
        if time.monotonic() > end_s:
            os.kill(os.getpid(), signal.SIGINT)

    return progress


def wait_for(condition):
    """Return once a condition holds."""
    end_s = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < end_s, "waited in vain"
        time.sleep(0.02)


@contextmanager
def started(command, **options):
    """A block in which a command runs as `subprocess.Popen` has it; it is killed at the end, if it still runs."""
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()
