"""Runs `twinclock launch` on a script in the test's process, and reads the records that it leaves."""

import subprocess
from dataclasses import dataclass
from textwrap import dedent
from types import SimpleNamespace

import pytest
from commands import Python, python, skip_without_linux

from hardware.launcher.common.guard import guarded
from hardware.launcher.real import run as real
from harness.commands.launch.command import main
from harness.records.record import Record

FORKED_RANK = """
import os, sys

class Left(BaseException):
    pass

def leave(status, pid=os.getpid(), exit=os._exit):
    if status or os.getpid() != pid:
        exit(status)
    raise Left

real_exit, os._exit = os._exit, leave
sys.path.insert(0, "")
sys.stdout.reconfigure(line_buffering=True)
try:
    {code}
except Left:
    pass
finally:
    os._exit = real_exit
"""  # A torchrun that forks waits for the return value of each rank, so a rank must not end with `os._exit(0)`.


@dataclass
class Launched:
    """The exit status, the lines of the script's output, the launcher's words, and the records of all runs."""

    status: int
    lines: list[str]
    words: str
    records: list[Record]

    @property
    def summary(self):
        (record,) = self.records
        return record.summary()


@pytest.fixture
def forked_ranks(tmp_path_factory, monkeypatch):
    """Fork torchrun and its real ranks from a process that has imported torch, which saves seconds for each."""
    skip_without_linux("the launcher")

    def start_agent(command, stdout, stderr, env, process_group):
        at = command.index("--no-python")
        code, folder = command[-2:]
        rank = tmp_path_factory.mktemp("torchrun") / "rank.py"
        rank.write_text(FORKED_RANK.format(code=code))
        arguments = [*command[2:at], "--run-path", "--start-method=fork", rank, folder]
        return Python(arguments, stdout=stdout, stderr=stderr, env=env, leads="group")

    def guard_processes():
        python("-c", "")  # the server must be running already, or the guard would end it with the run
        return guarded()

    monkeypatch.setattr(real, "guarded", guard_processes)
    stand_in = SimpleNamespace(Popen=start_agent, TimeoutExpired=subprocess.TimeoutExpired)
    monkeypatch.setattr(real, "subprocess", stand_in)


@pytest.fixture
def launch(tmp_path, capsys, monkeypatch, forked_ranks):
    """Return a function that takes the text of train.py and the words before its name."""
    monkeypatch.chdir(tmp_path)

    def run(text, flags="", name="train.py"):
        (tmp_path / "train.py").write_text(dedent(text))
        before = set(tmp_path.glob("runs/**/manifest.json"))
        status = main([*["tracking=files"] * ("tracking=" not in flags), *flags.split(), name])
        seen, new = capsys.readouterr(), set(tmp_path.glob("runs/**/manifest.json")) - before
        return Launched(status, seen.out.splitlines(), seen.err, [Record(path.parent) for path in sorted(new)])

    return run
