"""Only a terminal gets the codes that move its cursor. A notebook gets lines of text."""

import io
import sys

import pytest

from harness.commands.sweeps.log import terminal
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress


class PseudoTerminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture(autouse=True)
def variables_of_ipykernel(monkeypatch):
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm-color")


def print_progress(file):
    now_s = 0.0
    with Progress(Terminal(file=file), lambda: now_s).phase("run", 10) as update:
        now_s = 2.0
        update(10)
    assert "10 of 10 samples" in file.getvalue()
    return file.getvalue()


def test_a_terminal_gets_a_bar():
    assert "\x1b[" in print_progress(PseudoTerminal())


def test_the_pipe_from_a_run_to_its_notebook_gets_no_escape_codes():
    assert "\x1b" not in print_progress(io.StringIO())


def test_a_shell_command_in_a_notebook_gets_no_escape_codes(monkeypatch):
    monkeypatch.setenv("JPY_PARENT_PID", "1")
    assert "\x1b" not in print_progress(PseudoTerminal())


def test_a_sweep_in_a_notebook_has_no_screen_for_its_bars(monkeypatch):
    monkeypatch.setenv("JPY_PARENT_PID", "1")
    monkeypatch.setattr(sys, "stdout", PseudoTerminal())
    with terminal() as screen:
        assert screen is None
