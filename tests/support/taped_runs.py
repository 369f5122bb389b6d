"""Runs jobs that share a training in the process of a test, and reads all that must equal a true run."""

import gzip
import hashlib
import json
from collections.abc import Sequence
from contextlib import chdir
from pathlib import Path
from typing import Any

from composed import unchecked

from harness.commands.sweeps.shared_training import identify_training
from harness.commands.sweeps.taped_job import TapedJob
from harness.settings.invocation import restored
from tests.combinations.runs import Run, run_in_this_process

OF_THE_HOST = ("run/id", "run/group", "time/wall_s", "sim/events_per_s", "sim/slowdown")  # no two runs agree on these
OF_THE_COMMAND = ("manifest.json", "log.txt", "dependencies.json.gz")
OF_THE_COMMAND += ("baselines.json",)  # it says whether the command has trained or reused each baseline


class SharedTape:
    """Records a run as the first job of a sweep would, unless that job would share its training with no other.

    Attributes:
        first: the recorded run, or None.
        last: the latest job of `play`, also if it has trained.
    """

    def __init__(self, overrides: Sequence[str], directory: Path) -> None:
        self._directory = directory
        self._waiting = directory / "tapes/waiting/training"
        self._waiting.mkdir(parents=True)
        (self._waiting / "1").touch()
        with chdir(directory), restored():
            may_share = identify_training(unchecked(*overrides)) is not None
        self.first = run_in_this_process(overrides, directory, TapedJob(0, self._waiting).train) if may_share else None
        self.last: Run | None = None

    def play(self, overrides: Sequence[str]) -> Run | None:
        """Run a later job, and return it if it has timed the first one's training."""
        if self.first is None:
            return None
        job = TapedJob(1, self._waiting)
        self.last = run_in_this_process(overrides, self._directory, job.train)
        return self.last if job.trained_by == 0 else None


def read_results(folder: Path) -> dict[str, Any]:
    """Return the summary, the history, the probes, the manifest's findings and a hash of each other file of a run."""
    manifest = json.loads((folder / "manifest.json").read_text())
    manifest.get("facts", {}).pop("trained_by", None)
    results = {key: manifest.get(key) for key in ("facts", "tags", "notices")}
    results |= _drop_host(json.loads((folder / "summary.json").read_text()))
    for file in folder.iterdir():
        if file.suffix == ".jsonl":
            results[file.name] = [_drop_host(json.loads(line)) for line in file.read_text().splitlines()]
        elif file.is_file() and file.name not in (*OF_THE_COMMAND, "summary.json"):
            content = gzip.decompress(file.read_bytes()) if file.suffix == ".gz" else file.read_bytes()
            results[file.name] = hashlib.sha256(content).hexdigest()
    return results


def _drop_host(values: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in values.items() if key not in OF_THE_HOST}
