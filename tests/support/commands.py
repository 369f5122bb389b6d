"""Runs `python run.py ...` and other commands as a user would, each in a process of its own.

The processes are forked from `command_server.py`, which saves seconds of imports for each. A test of imports,
or of variables that libraries read as they are imported, needs `subprocess`. Off Linux, where torch cannot be
forked safely, each command starts a new Python.
"""

import atexit
import functools
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from patience import PATIENCE_S
from quick_problem import name_problem

from harness.environment.system import is_linux

ROOT = Path(__file__).parents[2]
WITHOUT_LINUX = ROOT / "tests/support/without_linux"  # on PYTHONPATH, it imitates macOS
CALIBRATION = str(Path(__file__).with_name("calibration.yaml"))  # of hardware=sim_here
NEED_LINUX = r"hardware=torchrun|hardware\.simd=|torch\.distributed\.run|pretended_gpus\.py|[. ]launch "  # in commands
_FIRST_ENVIRONMENT = {**os.environ, "PYTHONUNBUFFERED": ""}  # before any test has changed it


def command(*arguments, runs_dir=None, as_typed=False, **how):
    """Return the finished process of `python run.py *arguments`, with its output as text.

    Arguments without a problem get a quick one (`quick_problem.py`), unless `as_typed` is true.
    """
    here = [f"runs_dir={runs_dir}"] if runs_dir else []
    return module("run", *(arguments if as_typed else name_problem(arguments)), *here, **how)


def module(name, *arguments, **how):
    """Return the finished process of `python -m <name> *arguments`, with its output as text."""
    return python(*([ROOT / "run.py"] if name == "run" else ["-m", name]), *arguments, **how)


def forked_torchrun(ranks, script, *arguments, **how):
    """Return the finished process of torchrun, which forks its ranks so that they need not import torch."""
    options = ["--standalone", f"--nproc-per-node={ranks}", "--run-path", "--start-method=fork"]
    return module(
        "torch.distributed.run", *options, script, *arguments, **{"PYTHONPATH": str(Path(script).parent), **how}
    )


def python(*arguments, timeout_s=PATIENCE_S, cwd=None, **environment):
    """Return the finished process of `python *arguments`, with its output as text. A variable with None is unset."""
    clean = {key: value for key, value in os.environ.items() if not key.startswith(("WANDB", "HYDRA", "TWINCLOCK"))}
    environment = {**clean, "COLUMNS": "160", "TWINCLOCK_CALIBRATION": CALIBRATION, **environment}
    environment = {name: value for name, value in environment.items() if value is not None}
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
        with Python(arguments, stdout=out, stderr=err, cwd=cwd, env=environment) as process:
            status = process.poll(timeout_s)
            if status is None and is_linux():
                process.send_signal(signal.SIGRTMAX)  # it prints the stacks of all its threads
                process.poll(1)
        out.seek(0)
        err.seek(0)
        done = subprocess.CompletedProcess(arguments, status, out.read(), err.read())
    assert status is not None, f"not done after {timeout_s} s: {arguments}\n{done.stdout}\n{done.stderr}"
    return done


class _Forked(subprocess.Popen):
    """A running `python *arguments`, with pipes of text by default. It is killed at the end of a `with` block.

    Args:
        leads: "group" or "session", to begin a new one.
    """

    def __init__(self, arguments, *, stdin=subprocess.DEVNULL, stdout=-1, stderr=-1, cwd=None, env=None, leads=None):
        self._request = {
            "arguments": [str(each) for each in arguments],
            "directory": str(cwd or os.getcwd()),
            "environment": dict(os.environ if env is None else env),
            "leads": leads,
        }
        super().__init__(arguments, stdin=stdin, stdout=stdout, stderr=stderr, text=True)

    def _execute_child(self, *options):
        pipes = options[10:16]  # the reading and the writing end for each standard stream
        streams = [f"/proc/{os.getpid()}/fd/{pipes[end]}" for end in (0, 3, 5)]
        self.pid = _ask(streams=streams, **self._request)
        self._close_pipe_fds(*pipes)

    def poll(self, timeout_s=0):
        if self.returncode is None:
            self.returncode = _ask(pid=self.pid, timeout_s=timeout_s)
        return self.returncode

    def wait(self, timeout=None):
        if self.poll(PATIENCE_S if timeout is None else max(0, timeout)) is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.returncode

    def __exit__(self, *error):
        self.kill()
        super().__exit__(*error)


class _Started(subprocess.Popen):
    """Does what `_Forked` does, in a new Python. That imitates macOS too if this process does."""

    def __init__(self, arguments, *, stdin=subprocess.DEVNULL, stdout=-1, stderr=-1, cwd=None, env=None, leads=None):
        if found := re.search(NEED_LINUX, " ".join(map(str, arguments))):
            skip_without_linux(found[0].strip())
        env = dict(os.environ if env is None else env)
        inherited = [str(ROOT), *(each for each in sys.path if each == str(WITHOUT_LINUX))]
        env["PYTHONPATH"] = os.pathsep.join(filter(None, [env.get("PYTHONPATH"), *inherited]))
        leading = {None: {}, "group": {"process_group": 0}, "session": {"start_new_session": True}}[leads]
        streams = {"stdin": stdin, "stdout": stdout, "stderr": stderr}
        super().__init__([sys.executable, *map(str, arguments)], text=True, cwd=cwd, env=env, **streams, **leading)

    def poll(self, timeout_s=0):
        try:
            return super().wait(timeout_s)
        except subprocess.TimeoutExpired:
            return None

    def wait(self, timeout=None):
        return super().wait(PATIENCE_S if timeout is None else timeout)

    def __exit__(self, *error):
        self.kill()
        super().__exit__(*error)


Python = _Forked if is_linux() else _Started


def skip_without_linux(what):
    """Skip the test that calls this, as the marker `linux` would."""
    if not is_linux():
        pytest.skip(f"needs Linux for {what}")


def _ask(**request):
    server = _server()
    print(json.dumps(request), file=server.stdin, flush=True)
    return json.loads(server.stdout.readline())


@functools.cache
def _server():
    """Start the server, which ends once its standard input is closed."""
    server = [sys.executable, str(Path(__file__).with_name("command_server.py"))]
    started = subprocess.Popen(server, stdin=-1, stdout=-1, text=True, cwd=ROOT, env=_FIRST_ENVIRONMENT)
    atexit.register(started.communicate)
    return started
