"""Redirects the output of worker processes into the log of their job, if the run is a job of a sweep.

Otherwise they would print to the output of the server that forks them, which outlives a job.
"""

import os
import sys
from io import TextIOWrapper

LOG_VARIABLE = "TWINCLOCK_LOG"


def print_into_log() -> None:
    """Redirect this process's output to the file that the environment names, if it names one."""
    if path := os.environ.get(LOG_VARIABLE):
        log = os.open(path, os.O_WRONLY | os.O_APPEND)
        os.dup2(log, 1)
        os.dup2(log, 2)
        os.close(log)
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, TextIOWrapper):  # write whole lines, or the output of several workers would mix
                stream.reconfigure(line_buffering=True, write_through=False)
