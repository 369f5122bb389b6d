"""The progress and the first announcement of a sweep's jobs reach the sweep's own output."""

import io
import time
from types import SimpleNamespace

import pytest

from harness.commands.sweeps.job_progress import JobRelay, JobWatcher
from harness.environment import hidden
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress

IN_BOTH_WAYS = pytest.mark.parametrize("is_in_turn", [True, False], ids=["in_turn", "in_pool"])


class Screen(io.StringIO):
    def isatty(self):
        return True


class FakeSweep:
    """Has the output of a sweep, and a clock that its jobs move."""

    def __init__(self, folder, is_in_turn, file=None):
        self.now_s = 0.0
        self.report = SimpleNamespace(directory=str(folder), command_id="abc")
        self.is_in_turn = is_in_turn
        self.console = Terminal(file=file or io.StringIO(), force_interactive=bool(file), force_terminal=bool(file))
        self.watcher = JobWatcher(self.report, self.console, clock=self.read_clock)

    def read_clock(self):
        return self.now_s

    def begin_job(self, number):
        console = self.console if self.is_in_turn else None
        self.relay = JobRelay(self.report, number, f"seed={number}", console, self.read_clock)
        self.log = io.StringIO()
        return Progress(Terminal(file=self.log), self.read_clock, relay=self.relay)

    def work(self, progress, seconds, name="trials"):
        with progress.phase(name, 100, rate="") as update:
            for done in range(seconds + 1):
                self.now_s += bool(done)
                update(done)
                self.watcher.show_progress()

    def read_lines(self):
        self.watcher.show_announcement()
        return self.console.file.getvalue().splitlines()


@IN_BOTH_WAYS
def test_a_working_job_has_a_line_every_ten_seconds_even_if_its_phases_are_shorter(tmp_path, is_in_turn):
    sweep = FakeSweep(tmp_path, is_in_turn)
    progress = sweep.begin_job(3)
    for name in ("trials", "baseline", "run"):
        sweep.work(progress, 8, name)
    assert sweep.read_lines() == [
        "job 3 (seed=3): baseline: 2 of 100 samples, 1:38 left",
        "job 3 (seed=3): run: 4 of 100 samples, 1:36 left",
    ]


@IN_BOTH_WAYS
def test_quick_jobs_print_no_progress_and_leave_no_file(tmp_path, is_in_turn):
    sweep = FakeSweep(tmp_path, is_in_turn)
    for number in range(5):
        sweep.work(sweep.begin_job(number), 9)
        sweep.relay.close()
    assert sweep.read_lines() == [] and not list(tmp_path.iterdir())


@IN_BOTH_WAYS
def test_every_log_has_its_announcement_and_the_sweep_only_the_first(tmp_path, is_in_turn):
    sweep = FakeSweep(tmp_path, is_in_turn)
    for number in range(2):
        sweep.begin_job(number).announce(f"price {number}")
        assert sweep.log.getvalue() == f"price {number}\n"
        assert sweep.read_lines() == ["price 0"]
        sweep.is_in_turn = True  # real jobs follow those of the pool
    sweep.report.command_id = "resumed"
    sweep.begin_job(2).announce("price 2")
    assert sweep.read_lines() == ["price 0", "price 2"]


@IN_BOTH_WAYS
def test_no_secret_reaches_the_output_or_a_file(tmp_path, monkeypatch, is_in_turn):
    monkeypatch.setattr(hidden, "_variables", {"swordfish": "TOKEN"})
    sweep = FakeSweep(tmp_path, is_in_turn)
    progress = sweep.begin_job(0)
    progress.announce("the price of swordfish")
    sweep.work(progress, 10, "reading swordfish")
    assert not any("swordfish" in file.read_text() for file in tmp_path.iterdir())
    assert [line.count("${oc.env:TOKEN}") for line in sweep.read_lines()] == [1, 1]


def test_the_line_of_a_killed_job_gives_way_to_that_of_a_working_one(tmp_path, monkeypatch):
    sweep = FakeSweep(tmp_path, is_in_turn=False)
    monkeypatch.setattr(time, "time", sweep.read_clock)
    sweep.work(sweep.begin_job(0), 10)
    sweep.work(sweep.begin_job(1), 10)
    assert [line.split()[1] for line in sweep.read_lines()] == ["0", "1"]


def test_a_job_goes_on_if_its_sweeps_folder_cannot_be_written(tmp_path):
    sweep = FakeSweep(tmp_path / "gone", is_in_turn=False)
    progress = sweep.begin_job(0)
    progress.announce("price")
    sweep.work(progress, 10)
    assert sweep.read_lines() == []


def test_on_a_terminal_a_job_in_turn_adds_only_its_announcement_to_its_bar(tmp_path):
    sweep = FakeSweep(tmp_path, is_in_turn=True, file=Screen())
    progress = sweep.begin_job(0)
    progress.announce("price")
    sweep.work(progress, 20)
    assert sweep.read_lines() == ["price"]


def test_on_a_terminal_the_bar_of_the_pool_shows_what_a_job_does(tmp_path, monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    sweep = FakeSweep(tmp_path, is_in_turn=False, file=Screen())
    bar = Progress(sweep.console)
    sweep.watcher = JobWatcher(sweep.report, sweep.console, bar.show_detail)
    with bar.phase("simulating", 2, of="jobs", rate=""):
        sweep.work(sweep.begin_job(0), 2)
    assert "job 0 (seed=0): trials: 2 of 100 samples" in sweep.console.file.getvalue()
