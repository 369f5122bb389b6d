"""Jobs for the tests of the process pool, in a module that its processes import quickly."""

import os
import signal
import subprocess
import tempfile
import threading
import time
from contextlib import nullcontext

from harness.environment.claims import forbid_preemption


def wait_for(file):
    while not file.exists():
        time.sleep(0.01)
    return file.name


def fail(has_lock):
    raise ValueError(threading.Lock() if has_lock else "plain")


def start_sleeper():
    return subprocess.Popen(["sleep", "180"]).pid


def terminate_new_children():
    """Return the exit codes of forks and of a program that get SIGTERM as soon as they exist."""
    codes = set()
    for _ in range(20):
        pid = os.fork()
        if pid == 0:
            time.sleep(5)
            os._exit(0)
        os.kill(pid, signal.SIGTERM)
        codes.add(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    program = subprocess.Popen(["sleep", "5"])
    program.terminate()
    return codes | {program.wait()}


def write_without_flushing(path):
    global file, scratch
    scratch = tempfile.TemporaryDirectory(dir=path.parent)
    file = path.open("w")
    file.write("kept")


def hold_memory(folder, name, size_bytes, until, is_protected=False):
    """Log that the job has begun, and keep some memory until a file exists."""
    with (folder / "began").open("a") as log:
        log.write(name)
    with forbid_preemption() if is_protected else nullcontext():
        (folder / name).write_text(str(os.getpid()))
        wait_for(folder / "go")
        memory = b"x" * size_bytes
        wait_for(folder / until)
    return len(memory)
