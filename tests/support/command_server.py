"""Starts Python processes for `commands.Python`: it imports torch and the harness once, and forks for each.

Requests and answers are lines of JSON on standard input and output.
"""

import atexit
import ctypes
import faulthandler
import fcntl
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import sys
import tempfile
import threading
import traceback
import weakref
from multiprocessing import util
from pathlib import Path
from types import ModuleType

from caches import cache_yaml, compose_once
from merged_groups import merge_groups_once
from omegaconf import OmegaConf

ROOT = Path(__file__).parents[2]
IMPORTED = (
    "warm_imports",
    "harness.records.tracking.wandb_runs",
    "harness.compare.reports.report",
    "hardware.simulated.machine",
    "harness.commands.launch.launch",
    "harness.commands.run.hydra_main",
)
USUAL_CHOICES = (
    "algorithm=all_reduce hardware=sim_ethernet problem=digits_mlp tracking=files",
    "algorithm=ddp hardware=cpu problem=least_squares tracking=none",
    "algorithm=hogwild hardware=sim_numa2 problem=logistic_regression",
    "algorithm=sgd hardware=sim_cpu problem=custom",
)
PIDFD_OPEN = 434  # the number of Linux's system call


def warm_up():
    """Do once what every command would do at its start."""
    sys.path.insert(0, str(ROOT))
    for module in IMPORTED:
        importlib.import_module(module)
    del sys.path[1]  # the folder of this file
    cache_yaml()
    for path in (ROOT / "conf").rglob("*.yaml"):
        OmegaConf.load(path)
        sys.modules["harness.settings.options"].plain(path)
    merge_groups_once()
    for choices in USUAL_CHOICES:
        importlib.import_module("harness.settings.composing").composed([*choices.split(), "seed=1", "+a=[0.5,b]"])
    sys.modules["harness.data_files.image_files"]._load_digits()
    sys.modules["harness.runner.baselines.origin"]._hash_own_code()
    compose_once()
    for finalizer in list(weakref.finalize._registry):  # or every command would unregister torch's operators at its end
        finalizer.atexit = False
    gc.freeze()


def serve():
    for request in map(json.loads, iter(sys.stdin.readline, "")):
        print(json.dumps(wait(**request) if "pid" in request else start(**request)), flush=True)


def wait(pid, timeout_s):
    """Return the exit status of a process, or None if it has not ended in time."""
    process = ctypes.CDLL(None).syscall(PIDFD_OPEN, pid, 0)  # conda's Python lacks os.pidfd_open
    ended, _, _ = select.select([process], [], [], timeout_s)
    os.close(process)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) if ended else None


def start(streams, leads, **command):
    """Fork a process whose standard streams are these files, and return its pid."""
    opened = [os.open(path, os.O_WRONLY if number else os.O_RDONLY) for number, path in enumerate(streams)]
    if (pid := os.fork()) == 0:
        if leads:
            {"group": os.setpgrp, "session": os.setsid}[leads]()
        renumber(opened, (0, 1, 2))
        prepare_fork_server()
        become(**command)
    for descriptor in opened:
        os.close(descriptor)
    return pid


def renumber(descriptors, numbers):
    copies = [fcntl.fcntl(each, fcntl.F_DUPFD, max(numbers) + 1) for each in descriptors]
    for descriptor in descriptors:
        os.close(descriptor)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)


def prepare_fork_server():
    """Fork a spare process now, which becomes `multiprocessing`'s fork server if the command starts real workers."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if (spare := os.fork()) == 0:
        ours.close()
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        renumber([os.open(os.devnull, os.O_WRONLY) for _ in range(2)], (1, 2))
        with theirs:
            message, descriptors, _, _ = socket.recv_fds(theirs, 1 << 17, 16)
        if not message:
            os._exit(0)
        numbers, *command = json.loads(message)
        renumber(descriptors, numbers)
        become(*command)
    theirs.close()
    spawn, owner = util.spawnv_passfds, os.getpid()

    def use_spare(path, arguments, descriptors):
        command = arguments[arguments.index("-c") :] if "-c" in arguments else []  # Python 3.14 appends sys.argv
        if os.getpid() != owner or not command or "multiprocessing.forkserver" not in command[1]:
            return spawn(path, arguments, descriptors)
        util.spawnv_passfds, numbers = spawn, [1, 2, *descriptors]
        with ours:
            message = json.dumps([numbers, command, os.getcwd(), dict(os.environ)])
            socket.send_fds(ours, [message.encode()], numbers)
        return spare

    util.spawnv_passfds = use_spare


def hold_ranks_until_all_are_forked():
    """Let no rank of `torchrun --start-method=fork` begin while torchrun is still forking the others.

    A thread of torchrun looks up the address of every rank that connects, and holds a lock of glibc's resolver for
    that. A rank that is forked at that moment inherits the lock, and hangs in its first call of `getaddrinfo`.
    """
    multiprocessing = importlib.import_module("torch.multiprocessing")
    start_processes = multiprocessing.start_processes

    def start_together(fn, **options):
        reading_end, writing_end = os.pipe()

        def wait_and_begin(*arguments):
            os.close(writing_end)
            os.read(reading_end, 1)  # returns once torchrun has closed its writing end too
            os.close(reading_end)
            return fn(*arguments)

        multiprocessing.start_processes = start_processes  # for a rank that starts processes itself
        ranks = start_processes(wait_and_begin, **options)
        os.close(reading_end)
        os.close(writing_end)
        return ranks

    multiprocessing.start_processes = start_together


def become(arguments, directory, environment):
    """Do what `python *arguments` does, and exit."""
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.path[:0] = filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))
    sys.stdout.reconfigure(line_buffering=bool(environment.get("PYTHONUNBUFFERED")))
    faulthandler.register(signal.SIGRTMAX)  # for a command that hangs
    if "--start-method=fork" in arguments:
        hold_ranks_until_all_are_forked()
    tempfile.tempdir, status = None, 0
    try:
        run(*arguments)
    except SystemExit as ended:
        status = ended.code or 0
    except BaseException as error:
        traceback.print_exc()
        status = -signal.SIGINT if isinstance(error, KeyboardInterrupt) else 1
    if not isinstance(status, int):
        print(status, file=sys.stderr)
        status = 1
    try:
        threading._shutdown()  # as in Python, this comes first: pools of processes end their workers in it
        atexit._run_exitfuncs()
        sys.stdout.flush()
    except OSError:
        status = 120  # as Python's own
    finally:
        if status == -signal.SIGINT:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.raise_signal(signal.SIGINT)
        os._exit(status)  # taking the interpreter apart would take a second


def run(first, *others):
    if first == "-m":
        sys.argv = list(others)
        runpy.run_module(others[0], run_name="__main__", alter_sys=True)
    elif first == "-c":
        sys.argv, sys.modules["__main__"] = [first, *others[1:]], ModuleType("__main__")
        exec(others[0], vars(sys.modules["__main__"]))
    else:
        sys.argv = [first, *others]
        sys.path.insert(0, str(Path(first).absolute().parent))
        runpy.run_path(first, run_name="__main__")


if __name__ == "__main__":
    warm_up()
    serve()
    os._exit(0)
