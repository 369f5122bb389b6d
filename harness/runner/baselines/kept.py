"""Stores a run's baselines in its folder as they become known, so that a resume never trains them again.

`records/baselines.py` has the format of `baselines.json`. A run with checkpoints adds these entries to it:

    asked      the value of the setting `baseline`
    settings   hashes of the settings that the baselines had; `changed` lists the keys that a resume has changed since
    begun      how often the baseline of each role was begun

Baselines keep the times of the host that measured them. If a job ended during a baseline, the resume measures a short
one. A baseline that is cut short twice is left out, so that a chain of short jobs advances.

With a longer budget, all speedups stay if the baseline reached the target, and otherwise only the throughput. Nothing
is compared after a change of the learning rate, schedule, layout, number of workers or speed of the devices.
"""

from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from harness.core.checkpoints.folder import CheckpointFolder
from harness.records.baselines import BEST, Reference, read_baselines, write_baselines
from harness.records.canonical import digest
from harness.records.record import KEPT_BASELINES
from harness.runner.checks.budget import why_length_matters
from harness.runner.setup import Setup

FILE = KEPT_BASELINES
# These settings do not change the speed of one worker.
_NO_SPEED = ("hardware.num_workers", "hardware.timeout_s", "hardware.network", "hardware.stragglers")


class KeptBaselines:
    """The baselines of one run over all its resumes.

    Args:
        folder: the run's folder; None if it writes no files.

    Attributes:
        is_resumed: whether an earlier command has begun this run.
        are_lacking: whether the run has a checkpoint but no file of baselines, as after `baseline=none`.
        were_cut: whether an earlier command was interrupted during a baseline, which may happen to this command too.
    """

    def __init__(self, setup: Setup, folder: Path | None = None) -> None:
        self._setup = setup
        self._folder = folder if setup.settings.baseline != "none" else None
        resumable = self._folder if setup.settings.checkpoint.is_on else None
        stored = _read_state(resumable) if resumable else {}
        has_checkpoint = bool(resumable and CheckpointFolder(resumable).latest())
        self.is_resumed = bool(stored) or has_checkpoint
        self.are_lacking = has_checkpoint and not stored

        mode = setup.settings.baseline
        hashes = _hash_settings(setup) if resumable else {}
        self._content = stored or {"asked": mode, "settings": hashes, "changed": [], "begun": {}, "runs": {}}
        self._changed: list[str] = self._content["changed"]  # the same list, so that its additions reach the file
        self._add_changed_settings(hashes)
        if mode != self._content["asked"] and mode != "auto":
            self._switch_mode(mode)
        if self.are_lacking and mode in ("auto", "fresh", "tuned"):
            self._content["begun"] = {"baseline": 2, "alone": 2}  # train neither: one that was begun twice is left out
        self.were_cut = any(role not in self._content["runs"] for role in self._content["begun"])
        self._write_file()

    def _add_changed_settings(self, hashes: dict[str, str]) -> None:
        """Add to `_changed` the settings whose hashes differ from those of the run's first command."""
        first_hashes = self._content["settings"]
        different = [key for key, value in hashes.items() if first_hashes.get(key, value) != value]
        self._changed += [key for key in different if key not in self._changed]

    def _switch_mode(self, mode: str) -> None:
        """Keep only the baselines that ran in full and still serve, after a resume has changed `baseline` to `mode`."""
        runs = {role: run for role, run in self._content["runs"].items() if not run.limit}
        if mode != "full":  # the user asks for another sequential run
            runs = {role: run for role, run in runs.items() if role == "alone"}
        self._content |= {"asked": mode, "begun": {}, "runs": {} if mode == "fresh" else runs}

    def tries(self, role: str) -> int:
        """Return how many commands have begun to train a baseline."""
        return self._content["begun"].get(role, 0)

    def begin(self, role: str) -> None:
        """Record that a baseline begins, since a process that is killed cannot record it afterwards."""
        self._content["begun"][role] = self.tries(role) + 1
        self._write_file()

    def get(self, role: str) -> Reference | None:
        """Return the stored baseline for a role, or None."""
        return self._content["runs"].get(role)

    def keep(self, role: str, reference: Reference) -> None:
        """Store the baseline for a role in the run's folder."""
        self._content["runs"][role] = replace(reference, setup=None)
        self._write_file()

    def emptied(self) -> KeptBaselines:
        """Forget all baselines, and return this object."""
        self._content |= {"begun": {}, "runs": {}}
        return self

    @property
    def why_incomparable(self) -> str:
        """Why no baseline can be compared with the run any more; "" if one can."""
        keys = [key for key in self._changed if key != "budget"]
        return f"a resume has changed {keys[0]}" if keys else ""

    def limited(self, reference: Reference, has_reached: bool) -> Reference:
        """Return a baseline, marked as limited if a resume has changed the run's budget.

        A new budget does not change the time to the target, unless the learning rate schedule depends on the budget.

        Args:
            has_reached: whether the baseline has reached the target.
        """
        is_as_long = "budget" not in self._changed or (has_reached and not why_length_matters(self._setup))
        if is_as_long or reference.extent != "full":
            return reference
        return replace(reference, limit="has the budget that this run had before a resume")

    def _write_file(self) -> None:
        if self._folder is not None:
            is_resumable = self._setup.settings.checkpoint.is_on
            write_baselines(self._folder / FILE, self._content if is_resumable else {"runs": self._content["runs"]})


def _read_state(folder: Path) -> dict[str, Any]:
    """Return what an earlier command with checkpoints has stored; {} if the file is missing or damaged."""
    content = read_baselines(folder / FILE)
    if not content.keys() >= {"asked", "settings", "changed", "begun"}:
        return {}
    content["runs"].pop(BEST, None)  # a sweep has chosen it for the run as it was before the resume
    return content


def _hash_settings(setup: Setup) -> dict[str, str]:
    """Return hashes of the settings on which a comparison with baselines depends, and that a resume may change."""
    parts = {"algorithm": asdict(setup.algorithm), "hardware": asdict(setup.hardware.sequential())}
    parts["loader"] = {"num_workers": setup.settings.loader.num_workers}
    settings = {key: value for key, value in _flatten_settings(parts, "") if not key.startswith(_NO_SPEED)}
    settings |= {"hardware.num_workers": setup.num_workers, "budget": [setup.epochs, setup.settings.budget.seconds]}
    settings |= {"algorithm": type(setup.algorithm).__qualname__, "hardware": type(setup.hardware).__qualname__}
    return {key: digest(value) for key, value in settings.items()}


def _flatten_settings(settings: dict[Any, Any], prefix: str) -> Iterator[tuple[str, Any]]:
    for key, value in settings.items():
        if isinstance(value, dict):
            yield from _flatten_settings(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", value
