"""Keeps the results of searches in folders, and empties a folder once its results no longer hold.

One rule serves the trials in `runs/searches/` and the rates and the target of a sweep. They hold while the code and the
files that the run reads are unchanged, and while the initial model has the same losses. The losses show a change that
no file does, such as other data on a server. Within one command everything holds, so the jobs of a sweep agree.
"""

import json
import math
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from harness.data_files.stamps import UNKNOWN
from harness.environment.claims import claim
from harness.environment.whole_files import explain_unwritable
from harness.errors import guard_optional_check
from harness.records.canonical import digest, to_json
from harness.records.dependencies import read_stamps, write_stamps
from harness.records.places import Places, places_entry
from harness.records.record import Record
from harness.runner.evaluation.snapshots import Evaluator
from harness.runner.identity import describe_problem
from harness.runner.input_files import collect_dependencies
from harness.runner.program.evaluation_place import choose_evaluation_device
from harness.runner.setup import Setup
from harness.target import LOSS
from harness.tuning.level import TEST_LOSS
from harness.tuning.trials import SEEDS

FILE = "inputs.json"
ROUNDING = 1e-5  # the relative change of a float32 loss that another processor or thread count may cause


class SearchInputs:
    """The code, files and data of a run's trials. Make this object before the first, so that later edits show."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._dependencies = collect_dependencies(setup)
        self._device = choose_evaluation_device(setup)
        self._command_id = setup.invocation.sweep.command_id if setup.invocation.sweep else None

    def open_folder(self, folder: Path) -> None:
        """Make a folder for results. Delete the results in it if they were found with other inputs."""
        with claim(str(folder)), explain_unwritable(folder):  # a lock, since another job may be doing the same
            folder.mkdir(parents=True, exist_ok=True)
            stored = _read_inputs(folder)
            if self._command_id is not None and stored.get("command_id") == self._command_id:
                return
            if not stored or self._have_changed(folder, stored):
                stored = {"losses": {}}
                for file in folder.glob("[!.]*.json*"):  # a hidden file is one that another command is writing
                    file.unlink(missing_ok=True)
            content = {"command_id": self._command_id, "losses": stored["losses"] | {self._loss_key: self._losses}}
            write_fields(folder / FILE, content | places_entry(folder, []))
        self.add_files(folder)

    def add_files(self, folder: Path) -> None:
        """Note the files that have been read so far. One that the user's code writes, such as a log, is left out."""
        with claim(str(folder)):
            stamps = (read_stamps(folder) or {}) | self._dependencies.list_stamps()
            write_stamps(Record(folder), {entry: stamp for entry, stamp in stamps.items() if stamp != UNKNOWN})

    def _have_changed(self, folder: Path, stored: dict[str, Any]) -> bool:
        if self._dependencies.changed(Record(folder), places=Places.of(folder, stored)):
            return True
        if _are_close(stored["losses"].get(self._loss_key, self._losses), self._losses):
            return False
        return _are_close(self._losses, self._evaluate_initial_model())  # losses that are random prove nothing

    @cached_property
    def _loss_key(self) -> str:
        """The key of the losses, which also depend on the problem's settings and on the device."""
        return digest([describe_problem(self._setup), self._setup.problem.has_test_target, self._device.type])

    @cached_property
    def _losses(self) -> list[float]:
        return self._evaluate_initial_model()

    def _evaluate_initial_model(self) -> list[float]:
        """Return the initial losses; [] for a large model, which only its workers may be able to hold."""
        if self._setup.problem.is_large:
            return []
        with guard_optional_check():
            metrics = Evaluator(self._setup.problem, SEEDS[0], self._device).initial_metrics(SEEDS[:1])
            return [metrics[name] for name in (LOSS, TEST_LOSS) if math.isfinite(metrics.get(name, math.inf))]
        return []


def _are_close(first: list[float], second: list[float]) -> bool:
    return all(math.isclose(one, other, rel_tol=ROUNDING) for one, other in zip(first, second, strict=False))


def _read_inputs(folder: Path) -> dict[str, Any]:
    """Return what `open_folder` has written; {} if the folder is new, or that file is damaged."""
    with suppress(OSError, ValueError):
        content = json.loads((folder / FILE).read_text(encoding="utf-8"))
        if isinstance(content, dict) and isinstance(content.get("losses"), dict):
            return content
    return {}


def write_fields(file: Path, fields: Any) -> None:
    """Write the fields of a result as JSON, atomically."""
    Record(file.parent).attach(file.name, lambda aside: aside.write_text(to_json(fields), encoding="utf-8"))
