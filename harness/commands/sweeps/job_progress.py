"""Shows the progress of a sweep's jobs in the sweep's own output, although each job prints to its log.

A job's `Progress` passes its current line to a `JobRelay`. A job that runs in the sweep's process prints that line
itself, so no thread competes with a real job. A job in another process keeps it in a hidden file of the sweep's folder,
which the sweep polls. The job that creates the file of the announcement is the only one whose announcement is shown.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple, override

from harness.environment.hidden import scrubbed
from harness.terminal.console import Terminal
from harness.terminal.progress import LINE_S, REFRESH_S, Relay

PREFIX = ".progress-"  # the names of the hidden files begin with this, and a command's id follows
POST_S = 1.0  # the time between two lines that a job writes to its file
_ANNOUNCEMENT = "announcement"


class _Post(NamedTuple):
    """The latest line of a job, which was written at the Unix time `posted_s`, when the job had run for `age_s`."""

    number: int
    line: str
    age_s: float
    posted_s: float


class JobRelay(Relay):
    """Passes the progress of one job on to its sweep. A line that cannot be written is lost, and the job goes on.

    Args:
        report: the `directory` and the `command_id` of the sweep.
        label: the job's values of the swept settings.
        console: the sweep's output, if the job runs in the sweep's process; else None.
        clock: returns the host time in seconds.
    """

    def __init__(
        self,
        report: Any,
        number: int,
        label: str,
        console: Terminal | None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._number = number
        self._name = f"job {number} ({label})" if label else f"job {number}"
        self._file = _locate_file(report, f"{number}.json")
        self._announcement_file = _locate_file(report, _ANNOUNCEMENT)
        self._console = console
        self._clock = clock
        self._start_s = clock()
        self._every_s = POST_S if console is None else LINE_S
        self._due_s = self._start_s + self._every_s

    @override
    def show(self, describe: Callable[[], str]) -> None:
        now_s = self._clock()
        if now_s < self._due_s:
            return
        self._due_s = now_s + self._every_s
        line = scrubbed(f"{self._name}: {describe()}")
        with suppress(OSError):
            if self._console is None:
                draft = self._file.with_suffix(".tmp")
                draft.write_text(json.dumps(_Post(self._number, line, now_s - self._start_s, time.time())), "utf-8")
                draft.replace(self._file)
            elif not self._console.is_interactive:  # a terminal has the job's own bar
                self._console.say(line)

    @override
    def announce(self, sentence: str) -> None:
        with suppress(OSError), self._announcement_file.open("x", encoding="utf-8") as file:  # only the first succeeds
            if self._console is None:
                file.write(scrubbed(sentence))
            else:
                self._console.say(scrubbed(sentence))

    def close(self) -> None:
        """Withdraw the line of a job that has ended."""
        with suppress(OSError):
            self._file.unlink()


class JobWatcher:
    """Shows what the jobs in other processes have written: the announcement, and the line of the first working job.

    Args:
        report: the `directory` and the `command_id` of the sweep.
        console: the sweep's output.
        show_in_bar: shows a line under the sweep's bar. Without it, a line is printed every ten seconds.
        clock: returns the host time in seconds.
    """

    def __init__(
        self,
        report: Any,
        console: Terminal,
        show_in_bar: Callable[[str], None] | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._post_pattern = _locate_file(report, "*.json")
        self._announcement_file = _locate_file(report, _ANNOUNCEMENT)
        self._console = console
        self._show_in_bar = show_in_bar
        self._clock = clock
        self._due_s = clock()
        self._lock = threading.Lock()

    @contextmanager
    def watch(self) -> Iterator[None]:
        """Poll the files in a thread while the block runs."""
        over = threading.Event()

        def follow() -> None:
            while not over.wait(REFRESH_S):
                self.show_announcement()
                self.show_progress()

        thread = threading.Thread(target=follow, daemon=True)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()
            if self._show_in_bar is not None:
                self._show_in_bar("")

    def show_announcement(self) -> None:
        """Print the announcement if there is a new one. Its file stays, empty, so that no job makes another."""
        with self._lock, suppress(OSError):
            if sentence := self._announcement_file.read_text("utf-8"):
                self._announcement_file.write_bytes(b"")
                self._console.say(sentence)

    def show_progress(self) -> None:
        """Update the bar or, if a line is due, print that of a job that has been working for ten seconds."""
        if self._show_in_bar is not None:
            posts = self._read_posts()
            self._show_in_bar(posts[0].line if posts else "")
        elif self._clock() >= self._due_s:
            posts = [post for post in self._read_posts() if post.age_s >= LINE_S]
            if posts:
                self._due_s = self._clock() + LINE_S
                self._console.say(posts[0].line)

    def _read_posts(self) -> list[_Post]:
        """Return the recent lines in the order of their jobs. An old one is that of a job that waits or was killed."""
        posts = []
        for file in self._post_pattern.parent.glob(self._post_pattern.name):
            with suppress(OSError, ValueError):  # the job may have ended since its file was listed
                posts.append(_Post(*json.loads(file.read_bytes())))
        return sorted(post for post in posts if time.time() - post.posted_s < LINE_S)


def _locate_file(report: Any, ending: str) -> Path:
    return Path(report.directory, f"{PREFIX}{report.command_id}-{ending}")
