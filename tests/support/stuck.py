"""Measurements that do not end. This module imports little, so that the process that measures starts quickly."""

import ctypes
import os
import signal
import subprocess


def in_native_code(file):
    """Start a process, write its id and this one's to a file, and wait for ever without releasing the GIL."""
    child = subprocess.Popen(["sleep", "600"])
    with file.open("a") as ids:
        ids.write(f"{os.getpid()} {child.pid} ")
    while True:
        ctypes.PyDLL(None).pause()


def dies_once(file):
    if not file.exists():
        file.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    yield "measured"
