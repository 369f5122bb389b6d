"""Finds a test's own processes, and tells their shared memory from that of other programs on the machine."""

import os
import re
from pathlib import Path

import psutil

from harness.environment.system import is_linux

SHARED = "/dev/shm/"


def shared_by(pids, paths):
    """Return those of the files in /dev/shm that one of these processes has open or mapped, or that carry its number.

    Torch, joblib and loky put the number of the process that makes a file into the file's name.
    """
    numbers = {str(pid) for pid in pids}
    held = {path for pid in pids for path in (*links(pid), *_mapped(pid))}
    return {path for path in paths if path in held or numbers & set(re.findall(r"\d+", path))}


def links(pid):
    """Yield what the open file descriptors of a process lead to."""
    try:
        entries = list(os.scandir(f"/proc/{pid}/fd"))
    except OSError:  # the process has ended
        return
    for entry in entries:
        try:
            yield os.readlink(entry.path)
        except OSError:  # the file has been closed
            continue


def listening_at(pid):
    """Return the addresses and ports at which a process accepts TCP connections."""
    try:
        return {tuple(each.laddr) for each in psutil.Process(pid).net_connections("tcp") if each.status == "LISTEN"}
    except psutil.Error:  # the process has ended
        return set()


def command_of(pid):
    """Return the command line of a process: "" for a zombie, and None if it is gone."""
    try:
        return " ".join(psutil.Process(pid).cmdline())
    except psutil.ZombieProcess, psutil.AccessDenied:
        return ""
    except psutil.NoSuchProcess:
        return None


def children(pid):
    """Return the child processes of all threads of a process; one that is ending has none."""
    if not is_linux():  # psutil looks at every process of the machine, which is too slow to do around each test
        try:
            return [child.pid for child in psutil.Process(pid).children()]
        except psutil.Error:
            return []
    found = []
    for task in Path(f"/proc/{pid}/task").glob("*/children"):
        try:
            found += task.read_text().split()
        except OSError:
            continue
    return [int(child) for child in found]


def _mapped(pid):
    try:
        return re.findall(rf"{SHARED}\S+$", Path(f"/proc/{pid}/maps").read_text(), re.M)
    except OSError:  # the process has ended
        return []
