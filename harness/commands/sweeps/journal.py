"""Records how the jobs of a sweep ended: one line each in `jobs.jsonl` of the sweep's folder.

The process that ran the job writes the line. Launchers may run jobs in other processes, which share only files with the
sweep.
"""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Literal

from harness.environment.json_lines import append_line, read_lines
from harness.errors import UserError, unwritable
from harness.records.canonical import to_json
from harness.terminal.progress import duration

FILE = "jobs.jsonl"
EVERY_S = 0.5  # the interval at which the file is polled
Status = Literal["finished", "failed", "refused", "interrupted", "skipped"]


@dataclass(frozen=True)
class Ended:
    """How one job ended.

    Args:
        number: the job's number, from 0.
        label: the values of the swept settings, as typed.
        folder: the job's folder, relative to the sweep's.
        status: "refused" if the job never began.
        took_s: wall time in seconds, including its baselines.
        result: the result in a few words, or one sentence on why it failed.
    """

    number: int
    label: str
    folder: str
    status: Status
    took_s: float
    result: str

    def again(self) -> "Ended":
        """Return the entry for a job that a resumed sweep skips, because it finished before."""
        return replace(self, status="skipped", result=f"finished before: {self.result}")

    def line(self, width: int) -> str:
        """Return the entry as one line, with the label padded to this width.

        >>> Ended(2, "seed=1", "2-sgd-cpu-s1", "finished", 4.2, "target after 12 ms").line(width=10)
        '  2  seed=1      finished    4 s  target after 12 ms'
        """
        return f"{self.number:>3}  {self.label:<{width}}  {self.status:<8}  {duration(self.took_s):>5}  {self.result}"


def add(directory: Path, ended: Ended) -> None:
    """Append a job's entry. Parallel jobs may do so at the same time.

    Raises:
        UserError: if the folder cannot be written.
    """
    path = directory / FILE
    try:
        append_line(path, to_json(asdict(ended)))
    except OSError as error:
        raise UserError(unwritable(path, error)) from error


@contextmanager
def followed(directory: Path, tell: Callable[[Ended], None]) -> Iterator[None]:
    """Call `tell` for each job that ends while the block runs, in any process on any host."""
    path = directory / FILE
    over = threading.Event()
    seen = path.stat().st_size if path.exists() else 0

    def follow() -> None:
        nonlocal seen
        is_last = False
        while not is_last:
            is_last = over.wait(EVERY_S)  # at the end the file is read once more
            lines = read_lines(path, _parse_entry, start_bytes=seen)
            seen += lines.length_bytes
            for ended in lines.entries:
                tell(ended)

    thread = threading.Thread(target=follow, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def read(directory: Path) -> dict[int, Ended]:
    """Return the latest entry of each job by its number, except for jobs that never ended or whose folder is gone."""
    ended = read_lines(directory / FILE, _parse_entry).entries
    return {each.number: each for each in ended if (directory / each.folder).is_dir()}


def _parse_entry(line: bytes) -> Ended:
    return Ended(**json.loads(line))
