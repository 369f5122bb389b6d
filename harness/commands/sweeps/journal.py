"""Records how the jobs of a sweep ended: one line each in `jobs.jsonl` of the sweep's folder.

The process that ran the job writes the line. Launchers may run jobs in other processes, which share only files with the
sweep. A job on Slurm also gets a line with its id when it is submitted.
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
Status = Literal["finished", "failed", "refused", "interrupted", "skipped", "queued", "running"]


@dataclass(frozen=True)
class EndedJob:
    """How one job ended.

    Args:
        number: the job's number, from 0. It is negative for a calibration or a baseline on Slurm.
        label: the values of the swept settings, as typed.
        folder: the job's folder, relative to the sweep's.
        status: "refused" if the job never began.
        took_s: wall time in seconds, including its baselines.
        result: the result in a few words, or one sentence on why it failed.
        job_id: Slurm's id of the job; "" without Slurm.
        is_settled: whether Slurm has confirmed the end of a job that did not finish.
        objective: the number that a finished job on Slurm returns to its sweeper; infinity is a text in JSON.
    """

    number: int
    label: str
    folder: str
    status: Status
    took_s: float
    result: str
    job_id: str = ""
    is_settled: bool = False
    objective: float | str | None = None

    @property
    def is_open(self) -> bool:
        """Whether Slurm may still have the job. It may requeue one that was interrupted or has failed."""
        return bool(self.job_id) and self.status not in ("finished", "skipped") and not self.is_settled

    def again(self) -> EndedJob:
        """Return the entry for a job that a resumed sweep skips, because it finished before."""
        return replace(self, status="skipped", result=f"finished before: {self.result}")

    def line(self, width: int) -> str:
        """Return the entry as one line, with the label padded to this width.

        >>> EndedJob(2, "seed=1", "2-sgd-cpu-s1", "finished", 4.2, "target after 12 ms").line(width=10)
        '  2  seed=1      finished    4 s  target after 12 ms'
        """
        number = self.number if self.number >= 0 else ""
        took = "" if self.job_id and not self.took_s else duration(self.took_s)
        return f"{number:>3}  {self.label:<{width}}  {self.status:<8}  {took:>5}  {self.result}"


def add(directory: Path, ended: EndedJob) -> None:
    """Append a job's entry. Parallel jobs may do so at the same time.

    Raises:
        UserError: if the folder cannot be written.
    """
    path = directory / FILE
    entry = asdict(ended)
    if not ended.job_id:
        del entry["job_id"], entry["is_settled"], entry["objective"]
    try:
        append_line(path, to_json(entry))
    except OSError as error:
        raise UserError(unwritable(path, error)) from error


@contextmanager
def followed(directory: Path, tell: Callable[[EndedJob], None]) -> Iterator[None]:
    """Call `tell` for each job that ends while the block runs, in any process on any host."""
    path = directory / FILE
    over = threading.Event()
    read_bytes = path.stat().st_size if path.exists() else 0

    def follow() -> None:
        nonlocal read_bytes
        is_last = False
        while not is_last:
            is_last = over.wait(EVERY_S)  # at the end the file is read once more
            lines = read_lines(path, _parse_entry, start_bytes=read_bytes)
            read_bytes += lines.length_bytes
            for ended in lines.entries:
                tell(ended)

    thread = threading.Thread(target=follow, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def read(directory: Path) -> dict[int, EndedJob]:
    """Return the latest entry of each job by its number, except for jobs that have none or whose folder is gone."""
    latest: dict[int, EndedJob] = {}
    for entry in read_lines(directory / FILE, _parse_entry).entries:
        # A quick job may end before its submission is written.
        is_late = entry.status == "queued" and entry.number in latest and latest[entry.number].job_id == entry.job_id
        if not is_late and (directory / entry.folder).is_dir():
            latest[entry.number] = entry
    return latest


def _parse_entry(line: bytes) -> EndedJob:
    return EndedJob(**json.loads(line))
