"""The services that a run is reported to, besides its own files: Weights & Biases, or none.

users_tracker      wraps a user's own tracker
wandb_content      decides what W&B gets of a run
wandb_log          encodes W&B's file format
wandb_offline      writes a run without W&B's library
wandb_tracker      reports a run through W&B's service
wandb_baseline     adds a run's baseline, and the curves against it
wandb_revisions    updates runs that have ended
wandb_comparison   writes a report as a run
wandb_workspace    lays out a dashboard
wandb_leet         links the runs of a sweep for W&B's terminal viewer
wandb_runs         calls W&B's library
wandb_destination  decides which runs a project lacks
wandb_sync         uploads them with `wandb sync`
"""

import logging
import os
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import datetime
from typing import Any, ClassVar, override

from harness.errors import require
from harness.records.manifest import RunInfo
from harness.records.metrics import Row, Summary
from harness.records.tracker import Tracker
from harness.records.tracking.wandb_baseline import BaselineTracker
from harness.records.tracking.wandb_content import MAX_TAG, is_on_gpus
from harness.records.tracking.wandb_offline import OfflineTracker
from harness.rules import optional

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Tracking(ABC):
    """The service that runs are reported to. Users need only a `Tracker`, which `users_tracker.py` wraps."""

    writes_files: ClassVar[bool] = True  # whether the run writes its own record files
    label: ClassVar[str] = "W&B"  # the label of the tracker's hint in a run's summary

    @abstractmethod
    def open(self, info: RunInfo) -> Tracker:
        """Start tracking a run; call before cores are pinned, since services inherit the pinning.

        Raises:
            UserError: if the service would have to prompt the user, such as for a key.
        """


@dataclass(frozen=True)
class Files(Tracking):
    """Keep the run's own files only."""

    @override
    def open(self, info: RunInfo) -> Tracker:
        return _Silent()


@dataclass(frozen=True)
class Nothing(Tracking):
    """Keep nothing, not even the run's own files."""

    writes_files: ClassVar[bool] = False

    @override
    def open(self, info: RunInfo) -> Tracker:
        return _Silent()


MODES = {  # maps W&B's names of modes to the three that a single reporting process uses
    "offline": "offline",
    "online": "online",
    "disabled": "disabled",
    "dryrun": "offline",
    "run": "online",
    "shared": "online",
}
DEFAULT_PROJECT = "twinclock"
NOT_IN_IDS = "/\\#?%:"  # the characters that the id of a run and the name of a project must not have


@dataclass(frozen=True)
class WandB(Tracking):
    """Weights & Biases (https://docs.wandb.ai).

    Args:
        project: W&B project.
        entity: user or team; None for the default one.
        mode: "offline", "online", "disabled", or one of W&B's aliases for these.
        directory: W&B's own files go to `<directory>/wandb`, the same for all runs.
        name, notes, group, id: the fields of the same names on W&B; None for the defaults.
        tags: further tags, as a list or separated by commas.
        is_project_typed: whether the user chose the default project by name, so nothing replaces it. A run sets this.
    """

    project: str
    entity: str | None
    mode: str
    directory: str
    name: str | None = optional(None)
    notes: str | None = optional(None)
    tags: list[str] | str = optional([])
    group: str | None = optional(None)
    id: str | None = optional(None)
    is_project_typed: bool = optional(False)

    def __post_init__(self) -> None:
        # A stored configuration has the values as they were typed, so 2026 is a number there.
        for setting in fields(WandB):
            value = getattr(self, setting.name)
            if isinstance(value, int | float) and setting.type is not bool:
                object.__setattr__(self, setting.name, str(value))
        rule = f"must be one of {', '.join(MODES)}"
        require(self.mode in MODES, "tracking.mode (WANDB_MODE)", rule, self.mode)
        object.__setattr__(self, "mode", MODES[self.mode])
        listed = self.tags.split(",") if isinstance(self.tags, str) else map(str, self.tags)
        object.__setattr__(self, "tags", [tag.strip() for tag in listed if tag.strip()])
        for tag in self.tags:
            require(len(tag) <= MAX_TAG, "tracking.tags (WANDB_TAGS)", f"must have at most {MAX_TAG} characters", tag)
        rule = f"must have none of the characters {NOT_IN_IDS}"
        for field, name in (("id (WANDB_RUN_ID)", self.id or ""), ("project (WANDB_PROJECT)", self.project)):
            require(not set(name) & set(NOT_IN_IDS), f"tracking.{field}", rule, name)

    def run_id(self, own: str) -> str:
        """Return the run's id on W&B, given its id in Twinclock."""
        return self.id or own

    def direct_upload(self) -> WandB:
        """Return the settings for an upload. W&B's variables, or else its files, replace a default team or project."""
        return self._replace_defaults(os.environ.get("WANDB_ENTITY"), os.environ.get("WANDB_PROJECT"))._follow_init()

    def _follow_init(self) -> WandB:
        """Return these settings with the names that `wandb init` has saved. As in W&B, a variable overrules them."""
        try:
            from harness.records.tracking.wandb_runs import read_saved_settings  # noqa: PLC0415 - wandb may be broken
        except ImportError:
            return self  # the code that needs the server reports this
        saved = read_saved_settings()
        entity = None if os.environ.get("WANDB_ENTITY") else saved.get("entity")
        project = None if os.environ.get("WANDB_PROJECT") else saved.get("project")
        return self._replace_defaults(entity, project)

    def _replace_defaults(self, entity: str | None, project: str | None) -> WandB:
        """Return these settings with this entity and this project, except where the user has chosen one."""
        if not project or self.is_project_typed or self.project != DEFAULT_PROJECT:
            project = self.project
        return replace(self, entity=self.entity or entity or None, project=project)

    def _direct_run(self) -> WandB:
        """Return the settings with which a run is tracked. An offline run gets its destination when it is uploaded."""
        return self._follow_init() if self.mode == "online" else self

    @classmethod
    def of_run(cls, config: Mapping[str, Any]) -> WandB:
        """Return the W&B project of a run with this configuration, or the default if it was not tracked there.

        The current WANDB_MODE and WANDB_DIR apply, whatever mode and directory the run had.
        """
        defaults = {"project": DEFAULT_PROJECT, "entity": None, "id": None, "directory": config.get("runs_dir", "runs")}
        defaults["is_project_typed"] = False
        settings = defaults | {key: value for key, value in config.get("tracking", {}).items() if key in defaults}
        settings["directory"] = os.environ.get("WANDB_DIR") or settings["directory"]
        return cls(**settings, mode=os.environ.get("WANDB_MODE", "offline"))

    @classmethod
    def read_recorded(cls, config: Mapping[str, Any]) -> WandB | None:
        """Return the settings with which a run with this configuration was tracked; None if it is not on W&B."""
        tracking = config.get("tracking", {})
        if not {"project", "entity", "mode", "directory"} <= tracking.keys() or tracking["mode"] == "disabled":
            return None
        settings = {field.name: tracking[field.name] for field in fields(cls) if field.name in tracking}
        return cls(**settings)._direct_run()

    @override
    def open(self, info: RunInfo) -> Tracker:
        if self.mode == "disabled":
            return _Silent()
        rule = "names one run, so it must not be set for a sweep with -m"
        require(not (self.id and info.group), "tracking.id (WANDB_RUN_ID)", rule, self.id)
        started = datetime.now()
        if self.mode == "offline" and not is_on_gpus(info):  # only W&B's service can chart the use of GPUs
            return BaselineTracker(OfflineTracker(self, info), self, info, started)
        try:
            from harness.records.tracking.wandb_tracker import RunTracker  # noqa: PLC0415 - wandb may be broken
        except ImportError as error:
            logger.warning("W&B could not be imported, the run goes on without it: %s", error)
            return _Silent()
        settings = self._direct_run()
        tracker = RunTracker(settings)
        tracker.start(info)
        upload = tracker.upload_baseline if self.mode == "online" else None
        return BaselineTracker(tracker, settings, info, started, upload)


def add_destination(config: dict[str, Any]) -> dict[str, Any]:
    """Return a run's configuration with the team and the project to which `wandb init` sends it, if it is online."""
    tracking = config.get("tracking", {})
    if tracking.get("_target_") != f"{__name__}.WandB" or MODES.get(tracking["mode"]) != "online":
        return config
    configured = WandB(tracking["project"], tracking["entity"], "online", "")
    used = replace(configured, is_project_typed=tracking.get("is_project_typed", False))._follow_init()
    if (used.entity, used.project) == (configured.entity, configured.project):
        return config
    return config | {"tracking": tracking | {"entity": used.entity, "project": used.project, "is_project_typed": True}}


class _Silent(Tracker):
    hint = ""

    @override
    def log(self, rows: Sequence[Row]) -> None:
        return

    @override
    def finish(self, summary: Summary, exit_code: int, tags: Sequence[str] = ()) -> None:
        return
