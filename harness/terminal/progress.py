"""Shows the progress of a run: a bar on a terminal, a line every ten seconds elsewhere.

There is no background thread: the display is redrawn only on an update, so that it takes no time from the workers.
"""

import math
import re
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, override

from rich.console import Console, RenderableType
from rich.progress import BarColumn, TextColumn
from rich.progress import Progress as RichBar
from rich.text import Text

REFRESH_S = 0.25  # the time between two redraws of a bar
LINE_S = 10.0  # the time between two lines, without a terminal
STALLS_S = 30.0  # a phase reports a stall after this long without progress; workers may be deadlocked
LASTS_S = 1.0  # without a terminal, a shorter phase prints nothing


class Relay(ABC):
    """Passes the progress of a run that prints to a log on to the output that the user sees."""

    @abstractmethod
    def show(self, describe: Callable[[], str]) -> None:
        """Pass on the line that `describe` returns, if one is due. Every update calls this, so it must be cheap."""

    @abstractmethod
    def announce(self, sentence: str) -> None:
        """Pass on a sentence at once."""


class Progress:
    """Shows the phases of a run, one at a time.

    Args:
        console: the console to print to, in the parent process.
        clock: returns the host time in seconds.
        screen: a terminal for the bars, if `console` is a log file; else None.
        relay: gets the progress and the announcements too, if the run is a job of a sweep; else None.
    """

    def __init__(
        self,
        console: Console,
        clock: Callable[[], float] = time.monotonic,
        screen: Console | None = None,
        relay: Relay | None = None,
    ) -> None:
        self._console = console
        self._screen = screen
        self._clock = clock
        self._relay = relay
        self._phase: _Phase | None = None
        self._bar: _DetailedBar | None = None

    def say(self, sentence: str) -> None:
        """Print a line. Any thread may call this."""
        self._console.print(sentence, markup=False, highlight=False, soft_wrap=True)

    def announce(self, sentence: str) -> None:
        """Print a line. A sweep on this host also shows the first one that any of its jobs announces, at once."""
        self.say(sentence)
        if self._relay is not None:
            self._relay.announce(sentence)

    def show_detail(self, line: str) -> None:
        """Show a line under the current bar, if there is one; "" removes the line. Any thread may call this."""
        if self._bar is not None and line != self._bar.detail:
            self._bar.detail = line
            self._bar.refresh()

    def show_loss(self, loss: float) -> None:
        """Show this training loss in the current phase, from its next update on."""
        if self._phase is not None:
            self._phase.loss = loss

    def expect(self, total: int) -> None:
        """Change the amount of work of the current phase, if it can only be estimated."""
        if self._phase is not None:
            self._phase.total = total

    @contextmanager
    def phase(
        self, name: str, total: int | None, of: str = "samples", rate: str = "samples/s"
    ) -> Iterator[Callable[[int], None]]:
        """Show the progress of a block.

        Rates are per second of the host, even if the run's clock is virtual. They are measured from the update with 0,
        so that compiling and the like are left out.

        Args:
            total: the amount of work, or None if it is not known.
            of: the unit of `total`, in words, with a noun whose plural ends in s.
            rate: the unit of the rate, in words; "" to show none.

        Yields:
            update: call it with the work done so far, as often as you like, and with 0 when the work begins.
        """
        phase = self._phase = _Phase(name, total, self._clock, of, rate)
        terminal = self._screen or (self._console if self._console.is_interactive else None)
        display = self._show_bar(phase, terminal) if terminal else self._show_lines(phase)
        with display as draw:

            def update(done: int) -> None:
                phase.update(done, draw)
                if self._relay is not None:
                    self._relay.show(phase.line)

            try:
                yield update
            finally:
                phase.ended = True
                draw()
                if self._screen:  # the bar was on a screen of its own, so the log still lacks the phase's result
                    self._print_line(phase)

    @contextmanager
    def _show_bar(self, phase: _Phase, terminal: Console) -> Iterator[Callable[[], None]]:
        label_column = TextColumn("{task.description}", markup=False)
        columns = (label_column, BarColumn(bar_width=20), TextColumn("{task.fields[text]}", markup=False))
        redirects = self._screen is None  # if the bar has a screen of its own, other output goes to the log
        options: dict[str, Any] = {"redirect_stdout": redirects, "redirect_stderr": redirects}
        with _DetailedBar(*columns, console=terminal, auto_refresh=False, transient=not redirects, **options) as bar:
            self._bar = bar
            task = bar.add_task(phase.label, total=phase.total if phase.total < math.inf else None, text=phase.text())
            phase.due_s += REFRESH_S

            def draw() -> None:
                phase.due_s = phase.elapsed_s() + REFRESH_S
                total = phase.total if phase.total < math.inf else None
                bar.update(task, total=total, completed=phase.done, text=phase.text(), refresh=True)

            yield draw

    def _show_lines(self, phase: _Phase) -> AbstractContextManager[Callable[[], None]]:
        phase.due_s = LASTS_S
        return nullcontext(lambda: self._print_line(phase))

    def _print_line(self, phase: _Phase) -> None:
        if phase.ended and phase.elapsed_s() < LASTS_S:
            return
        phase.due_s = phase.elapsed_s() + LINE_S
        phase.drawn.append(phase.done)
        self.say(phase.line())


class _DetailedBar(RichBar):
    """A bar that may have a line of text under it."""

    detail = ""

    @override
    def get_renderables(self) -> Iterable[RenderableType]:
        yield from super().get_renderables()
        if self.detail:
            yield Text(self.detail)


class _Phase:
    """The progress of one phase. `Progress.phase` explains the arguments."""

    def __init__(self, label: str, total: int | None, clock: Callable[[], float], of: str, rate_unit: str) -> None:
        self.label = label
        self.total = math.inf if total is None else total
        self._of = of
        self._rate_unit = rate_unit
        self.done = 0
        self.ended = False
        self.loss: float | None = None
        self.due_s = 0.0  # the elapsed time of the next redraw
        self.drawn = deque([0], maxlen=2)  # the work done when the last two lines were printed
        self._clock = clock
        self._start_s = clock()
        self._first: tuple[float, int] | None = None  # (elapsed seconds, work done) when the work began
        self._last = (0.0, 0)  # (elapsed seconds, work done) at the last update
        self._news_s = 0.0  # the elapsed time at the last progress

    def elapsed_s(self) -> float:
        return self._clock() - self._start_s

    def update(self, done: int, draw: Callable[[], None]) -> None:
        _, done_before = self._last
        if done != done_before:
            self._news_s = self.elapsed_s()
        self._last = (self.elapsed_s(), done)
        if done == 0 or self._first is None:
            self._first = self._last
        self.done = int(min(done, self.total))  # workers may claim slightly more than the budget
        if self.elapsed_s() >= self.due_s:
            draw()

    def line(self) -> str:
        """Return the name of the phase with its progress."""
        return f"{self.label}: {self.text()}"

    def text(self) -> str:
        """Return the progress in words, such as `1,200 of 6,000 samples, 4,000 samples/s, 2 s left`."""
        of_total = f" of {self.total:,}" if self.total < math.inf else ""
        unit = _inflect(self._of, self.total if of_total else self.done)
        parts = [f"{self.done} %" if self._of == "%" else f"{self.done:,}{of_total} {unit}"]
        rate = self._measure_rate()
        stalled_s = self.elapsed_s() - self._news_s
        repeats_last_lines = list(self.drawn) == [self.done, self.done]  # the last two lines showed this count too
        if self.loss is not None:
            parts.append(f"train/loss {self.loss:.4g}")
        if rate > 0 and self._rate_unit:
            number = f"{rate:,.0f}" if rate >= 10 else f"{rate:.2g}"
            parts.append(f"{number} {_inflect(self._rate_unit, 1) if number == '1' else self._rate_unit}")
        if self.ended:
            parts.append(f"{'done' if self.done >= self.total else 'ended'} in {duration(self.elapsed_s())}")
        elif stalled_s >= STALLS_S and self.done < self.total:
            parts.append(f"nothing new for {duration(stalled_s)}")
        elif self.done >= self.total or repeats_last_lines:
            stage = "finishing" if self.done >= self.total else "working"
            parts.append(f"{duration(self.elapsed_s())} so far, {stage}")
        elif rate > 0 and of_total:
            parts.append(f"{duration(max(self.total - self.done, 0) / rate)} left")
        return ", ".join(parts)

    def _measure_rate(self) -> float:
        """Return the work done per second since the work began; 0 if unknown."""
        before_s, before = self._first or self._last
        now_s, now = self._last
        return (now - before) / (now_s - before_s) if now_s > before_s else 0.0


def _inflect(unit: str, count: float) -> str:
    """Return a unit whose noun is in the plural as it is written after a count.

    >>> _inflect("pairs", 1), _inflect("pairs", 2), _inflect("models evaluated", 1), _inflect("samples/s", 1)
    ('pair', 'pairs', 'model evaluated', 'sample/s')
    """
    return re.sub(r"(?<=\w)s\b", "", unit, count=1) if count == 1 else unit


def duration(seconds: float) -> str:
    """Return a duration in words: `42 s`, `1:02` or `2:00:05`."""
    if round(seconds) < 60:
        return f"{seconds:.0f} s"
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes // 60}:{minutes % 60:02}:{rest:02}" if minutes >= 60 else f"{minutes}:{rest:02}"
