import io
import threading

import pytest
from rich.console import Console

from harness.terminal.progress import Progress


class Hands:
    """A clock moved by hand."""

    def __init__(self):
        self.now_s = 0.0

    def __call__(self):
        return self.now_s


@pytest.fixture
def clock():
    return Hands()


def console(terminal):
    return Console(file=io.StringIO(), force_terminal=terminal, width=120, color_system=None, legacy_windows=False)


def run(progress, clock, moments, total=1000, **options):
    with progress.phase("run", total, **options) as update:
        for now_s, done in moments:
            clock.now_s = now_s
            update(done)


def test_without_a_terminal_progress_is_printed_as_occasional_lines(clock):
    out = console(False)
    run(Progress(out, clock), clock, [(0.5 * i, 10 * i) for i in range(1, 51)])
    assert out.file.getvalue().splitlines() == [
        "run: 20 of 1,000 samples, 20 samples/s, 49 s left",
        "run: 220 of 1,000 samples, 20 samples/s, 39 s left",
        "run: 420 of 1,000 samples, 20 samples/s, 29 s left",
        "run: 500 of 1,000 samples, 20 samples/s, ended in 25 s",
    ]


def test_a_short_phase_prints_nothing_without_a_terminal(clock):
    out = console(False)
    run(Progress(out, clock), clock, [(0.5, 1000)])
    assert out.file.getvalue() == ""


def test_a_finished_phase_prints_its_rate_and_duration(clock):
    out = console(False)
    run(Progress(out, clock), clock, [(0, 0), (100, 1000)], rate="samples/s (host)")
    assert out.file.getvalue().splitlines()[-1] == ("run: 1,000 of 1,000 samples, 10 samples/s (host), done in 1:40")


@pytest.mark.parametrize("terminal", [False, True])
def test_a_phase_that_fails_reports_its_progress(clock, terminal):
    out = console(terminal)
    with pytest.raises(RuntimeError), Progress(out, clock).phase("run", 1000) as update:
        update(0)
        clock.now_s = 2.0
        update(10)
        raise RuntimeError
    assert "10 of 1,000 samples, 5 samples/s, ended in 2 s" in out.file.getvalue()


def test_a_terminal_is_drawn_on_at_most_four_times_a_second(clock):
    out = console(True)
    run(Progress(out, clock), clock, [(0.001 * i, i) for i in range(1, 1001)])
    drawn = [text for text in out.file.getvalue().split("\r") if "samples/s" in text]
    assert 4 <= len(drawn) <= 7  # four, and what rich repeats when it ends
    assert "1,000 of 1,000 samples, 1,000 samples/s, done in 1 s" in drawn[-1]


def test_rates_count_from_when_the_work_began(clock):
    out = console(False)
    run(Progress(out, clock), clock, [(0, 0), (50.0, 0), (60.0, 100), (70.0, 200)])
    assert out.file.getvalue().splitlines()[1:] == [
        "run: 100 of 1,000 samples, 10 samples/s, 1:30 left",
        "run: 200 of 1,000 samples, 10 samples/s, 1:20 left",
        "run: 200 of 1,000 samples, 10 samples/s, ended in 1:10",
    ]


def test_a_phase_without_a_reported_start_has_no_rate(clock):
    out = console(False)
    run(Progress(out, clock), clock, [(100.0, 1000)])
    assert out.file.getvalue().splitlines()[-1] == "run: 1,000 of 1,000 samples, done in 1:40"


def test_a_phase_names_the_unit_that_it_counts(clock):
    out = console(False)
    run(Progress(out, clock), clock, [(0, 0), (10.0, 10), (20.0, 40)], total=40, of="models evaluated", rate="")
    assert out.file.getvalue().splitlines() == [
        "run: 10 of 40 models evaluated, 30 s left",
        "run: 40 of 40 models evaluated, 20 s so far, finishing",
        "run: 40 of 40 models evaluated, done in 20 s",
    ]


@pytest.mark.parametrize(("total", "words"), [(None, "1 pair,"), (1, "1 of 1 pair,"), (2, "1 of 2 pairs,")])
def test_one_unit_of_work_is_named_in_the_singular(clock, total, words):
    out = console(False)
    run(Progress(out, clock), clock, [(2.0, 1)], total, of="pairs", rate="")
    assert words in out.file.getvalue()


@pytest.mark.parametrize("terminal", [False, True])
def test_showing_progress_starts_no_thread(clock, terminal):
    before = threading.active_count()
    with Progress(console(terminal), clock).phase("run", 10) as update:
        update(1)
        assert threading.active_count() == before


def test_a_phase_with_a_total_of_zero_does_not_divide_by_zero(clock):
    out = console(False)
    run(Progress(out, clock), clock, [(0.0, 0), (5.0, 0)], total=0)
    assert out.file.getvalue().splitlines()[-1] == "run: 0 of 0 samples, done in 5 s"


def test_progress_lines_show_how_long_a_phase_has_stalled(clock):
    out = console(False)
    run(Progress(out, clock), clock, [(0, 0), (2.0, 0), (13.0, 0), (44.0, 0), (54.0, 500), (65.0, 1000)])
    assert out.file.getvalue().splitlines() == [
        "run: 0 of 1,000 samples, 2 s so far, working",
        "run: 0 of 1,000 samples, 13 s so far, working",
        "run: 0 of 1,000 samples, nothing new for 44 s",
        "run: 500 of 1,000 samples, 50 samples/s, 10 s left",
        "run: 1,000 of 1,000 samples, 48 samples/s, 1:05 so far, finishing",
        "run: 1,000 of 1,000 samples, 48 samples/s, done in 1:05",
    ]
