"""Decides what a resumed run may change, and from which checkpoint it continues (docs/guides/checkpoints.md)."""

import math
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass
from functools import cached_property
from typing import Any

from algorithms.parts.combining.rules import Mean
from algorithms.parts.compression.compressor import Uncompressed
from harness.core.checkpoints.folder import Checkpoint, CheckpointFolder
from harness.errors import UserError, require
from harness.records.canonical import differences, plain
from harness.records.manifest import RunInfo
from harness.records.migrations.asked_settings import ASKED_SETTINGS
from harness.runner.program.stream_division import divide_stream, is_divided
from harness.runner.resume.stored_settings import LAYOUT, Typed, has_other_rate, has_setting
from harness.runner.setup import Setup
from harness.runner.stored_values import TRAINING
from harness.sampling.policies import Partitioned
from harness.settings.folders import shown

# The algorithm's settings that a resume may change, since no saved state depends on them.
STEERING = ("learning_rate", "schedule", "max_grad_norm")
MOVING = ("num_workers", "hardware", "kind", "algorithm._target_")  # these, and `LAYOUT`, move work between ranks
Change = tuple[str, Any, Any]  # a setting, its earlier value and its present one


@dataclass(frozen=True)
class Resume:
    """A stored run and the setup that is to continue it. The members raise a UserError if that cannot work.

    Among the `changes` of settings, three kinds may alter the training: `moving` (which rank computes what), `steering`
    (the learning rate, its schedule and clipping) and `limits` (the budget). `check` refuses any other that would.

    Args:
        info: the identity that the setup would have as a new run.
    """

    setup: Setup
    info: RunInfo
    folder: CheckpointFolder
    manifest: Mapping[str, Any]
    status: str | None  # the stored run's `run/status`

    @property
    def field(self) -> str:
        """The override `resume=...` that names the run, for error messages."""
        return f"resume={shown(self.folder.run)}"

    @cached_property
    def changes(self) -> list[Change]:
        """All settings that differ from the stored run's: those of the hardware's choice first, then all others."""
        manifest = self.manifest
        info = self.info
        old_hardware = manifest["tags"][1]  # the first three tags name the algorithm, the hardware and the problem
        new_hardware = self.setup.choices["hardware"]
        old_placement = {"num_workers": manifest["num_workers"], "kind": manifest["kind"], "hardware": old_hardware}
        new_placement = {"num_workers": info.num_workers, "kind": info.kind, "hardware": new_hardware}
        placement_changes = list(differences(old_placement, new_placement))
        # Those changes have the number of workers already. Other hardware is one change, whatever its settings.
        listed_prefix = "hardware." if old_hardware != new_hardware else "hardware.num_workers"
        return placement_changes + self._list_config_changes(("resume", "checkpoint.resume_from", listed_prefix))

    def _list_config_changes(self, ignored_prefixes: tuple[str, ...]) -> list[Change]:
        """Return the changes from the stored config to the new one. Not every setting that only one has is a change."""
        typed_settings = Typed(self.setup, self.manifest)
        old_config = self.manifest["config"]
        new_config = plain(self.info.config)
        old_class = {"_target_": old_config["algorithm"].get("_target_")}
        new_class = {"_target_": new_config["algorithm"].get("_target_")}
        is_other_algorithm = any(differences(old_class, new_class))
        changes = []
        for key, old, new in differences(old_config, new_config):
            if key.startswith(ignored_prefixes):
                continue
            if has_setting(old_config, key) and has_setting(new_config, key):
                is_change = True
            elif is_other_algorithm and key.startswith("algorithm."):  # only one of the two algorithms has this setting
                is_change = _find_algorithm_field(key) not in LAYOUT and not (_is_off(old) and _is_off(new))
            else:  # only one config has this setting, so it counts only if the user has typed a value for it now
                is_change = typed_settings.covers(key) and not _is_default(self.setup, key)
            if is_change:
                changes.append((key, old, new))
        return changes

    @cached_property
    def moving(self) -> list[Change]:
        """The changed settings that decide which rank computes what."""
        return [change for change in self.changes if change[0] in MOVING or _find_algorithm_field(change[0]) in LAYOUT]

    @cached_property
    def rehosting(self) -> list[Change]:
        """The change of the number of hosts, if there is one. It alters the times, and no values."""
        before = self.manifest.get("num_hosts")
        now = self.info.num_hosts
        return [("hosts", before, now)] if before and now and before != now else []

    @cached_property
    def steering(self) -> list[Change]:
        """The changed settings that alter the remaining steps.

        A new learning rate that only compensates for `linear_scaling` does not count.
        """
        other_fields = STEERING[1:]  # all but the learning rate
        step_changes = [(key, old, new) for key, old, new in self.changes if _find_algorithm_field(key) in other_fields]
        if not has_other_rate(self.setup, self.manifest):
            return step_changes
        rate_keys = ("algorithm.learning_rate", "algorithm.linear_scaling")
        rate_changes = [(key, old, new) for key, old, new in self.changes if key in rate_keys]
        causes = rate_changes or self.moving  # with `linear_scaling`, the number of workers changes the rate too
        return causes[:1] + step_changes

    @cached_property
    def limits(self) -> list[Change]:
        """The changed settings that decide the run's length."""
        budget_changes = [(key, old, new) for key, old, new in self.changes if key.startswith("budget.")]
        return [(key, old, new) for key, old, new in budget_changes if key != "budget.observations"]

    @cached_property
    def budget_samples(self) -> int:
        """The number of samples in the whole run, under the new setup."""
        return self.setup.budget_samples

    def _has_budget_after(self, checkpoint: Checkpoint) -> bool:
        """Return whether the new setup's limits of samples and rounds leave a step to take after a checkpoint."""
        limit = self.setup.round_limit
        if limit is None:
            return checkpoint.samples < self.budget_samples
        return checkpoint.updates < limit.rounds and checkpoint.samples < limit.samples

    @cached_property
    def asked(self) -> int | None:
        """The number of the checkpoint that `checkpoint.resume_from` asks to go back to, or None.

        If the same command was interrupted and is run again, it must not go back a second time and lose its progress.
        """
        has_ended = self.status in ("finished", "diverged")
        number = self.setup.settings.checkpoint.resume_from
        earlier_number = self.manifest["config"].get("checkpoint", {}).get("resume_from")
        is_repeated = number == earlier_number and not has_ended and not self.steering
        return None if is_repeated else number

    @cached_property
    def start(self) -> Checkpoint | None:
        """The checkpoint to resume from; None to start from the beginning."""
        checkpoints = self.folder.kept()
        limit_s = self.setup.settings.budget.seconds or math.inf
        size = self.setup.problem.num_samples
        # The end of the earlier budget may have changed the last step, so a resume begins before that step.
        usable = [checkpoint for checkpoint in checkpoints if not checkpoint.follows_last_step]
        candidates = [checkpoint for checkpoint in usable if self._has_budget_after(checkpoint)]
        candidates = [checkpoint for checkpoint in candidates if checkpoint.spent.total_s < limit_s]
        if self.asked is not None:
            labels = [f"{checkpoint.number} (epoch {checkpoint.samples / size:.3g})" for checkpoint in candidates]
            rule = f"must name a checkpoint of the run: {', '.join(labels) or 'it has none'}"
            matches = [checkpoint for checkpoint in candidates if checkpoint.number == self.asked]
            require(bool(matches), "checkpoint.resume_from", rule, self.asked)
            return matches[0]
        if self.limits and checkpoints:  # refuse a new budget that the run has spent already
            last = checkpoints[-1]
            is_last_usable_spent = bool(usable) and usable[-1] not in candidates
            if not self._has_budget_after(last) or is_last_usable_spent:
                key, _, new = self.limits[0]
                done = f"{last.samples / size:.4g} epochs, {last.updates} steps and {last.spent.total_s:.4g} s"
                fix = "raise each limit that it has reached, or set it to null"
                raise UserError(f"{key}={new} leaves nothing to do for {self.field}, which is at {done}: {fix}")
        if not candidates:
            return None
        return _find_last_finite(candidates) if self.status == "diverged" else candidates[-1]

    @property
    def samples(self) -> int:
        """The number of samples processed before the checkpoint `start`."""
        return self.start.samples if self.start else 0

    def check(self) -> None:
        """Refuse settings that a resume cannot change, and a run that has ended and would only repeat itself."""
        allowed = [*self.moving, *self.limits]
        for key, old, new in self.changes:
            group = key.partition(".")[0]
            changes_augmentation = key == "loader.seed_by" and old is not None
            changes_training = group in TRAINING or key == "weights.load" or changes_augmentation
            is_steering = _find_algorithm_field(key) in STEERING
            is_answer = key in ASKED_SETTINGS and old in (None, "auto")  # the run began before a check asked for it
            is_allowed = (key, old, new) in allowed or is_steering or is_answer or key == "budget.observations"
            if changes_training and not is_allowed:
                raise self._make_refusal((key, old, new), "how the run trains")
        if self.setup.algorithm.plans_by_budget and (planned := [*self.limits, *self.steering]):
            raise self._make_refusal(planned[0], f"the plan of algorithm={self.setup.choices['algorithm']}")
        self._check_status()
        if is_divided(self.setup):
            self._check_shares()
        if self.moving:
            self._check_moving()
        if self.steering:
            self._check_steering()

    def _check_status(self) -> None:
        """Refuse a run that has finished or diverged, unless the resume changes how it goes on."""
        if self.status == "finished" and self.folder.latest() is None:
            fix = f"start a new run with weights.load={shown(self.folder.run)}; checkpoint.keep=1 keeps a checkpoint"
            raise UserError(f"{self.field} names a run that has finished, and has no checkpoint left: {fix}")
        if self.status == "finished" and not self.limits and self.asked is None:
            fix = "to make it longer, raise its budget, such as budget.epochs"
            raise UserError(f"{self.field} names a run that has finished: {fix}")
        if self.status == "diverged" and not (self.steering or self.moving) and self.asked is None:
            fix = f"add algorithm.learning_rate={self.setup.algorithm.learning_rate / 4:.3g}"
            again = f", or checkpoint.resume_from={self.start.number} to try again as it is" if self.start else ""
            raise UserError(f"{self.field} names a run that has diverged: {fix}{again}")

    def _check_shares(self) -> None:
        """Refuse a change of the workers or loaders of a divided stream, since the checkpoint has each one's place."""
        changed = list(self.moving)
        for key, old, new in self.changes:
            if key == "loader.num_workers":
                divisions = [divide_stream(self.setup, max(1, loaders or 0)) for loaders in (old, new)]
                if divisions[0] != divisions[1]:
                    changed.append((key, old, new))
        if changed:
            subject = "who reads the stream, since each worker and loader has a position in its own share"
            raise UserError(f"{self._make_refusal(changed[0], subject)} with weights.load={shown(self.folder.run)}")

    def _check_moving(self) -> None:
        """Refuse another layout of ranks if the saved state cannot move to it, or if steps would get other samples."""
        setup = self.setup
        start = self.start
        first = self.moving[0]
        if start is not None and start.unmovable:
            reason = f"each rank has a state of its own ({', '.join(start.unmovable[:3])})"
            raise self._make_refusal(first, f"the layout, since {reason}")
        if not setup.algorithm.reshards:
            reason = f"algorithm={setup.choices['algorithm']} cannot take over another layout's state"
            raise self._make_refusal(first, f"the layout, since {reason}")
        if start is not None and start.format == 1:
            fix = "resume it as it was until it has saved again"
            raise self._make_refusal(first, "the layout of a checkpoint that an earlier version wrote", fix)
        if not isinstance(setup.data.at_hand(), Partitioned):
            reason = f"with data={setup.choices['data']} each worker has its own samples"
            raise self._make_refusal(first, f"the layout, since {reason}")
        global_batch = self.manifest.get("step_samples") or (start.step_samples if start else None)
        if global_batch != setup.update_samples:
            change = ("the global batch", global_batch, setup.update_samples)
            fix = "leave out algorithm.batch_size, which is then derived from the global batch"
            raise self._make_refusal(change, "how the run trains", fix if global_batch else "keep the setting")

    def _check_steering(self) -> None:
        """Refuse a new learning rate or schedule if an old checkpoint or the scheduler's own rate would override it."""
        algorithm = self.setup.algorithm
        first = self.steering[0]
        if self.start is not None and self.start.format == 1 and not algorithm.uses_standard_step:
            fix = "resume it as it was until it has saved again"
            raise self._make_refusal(first, "the learning rates in a checkpoint that an earlier version wrote", fix)
        options = getattr(algorithm.known_settings.schedule, "options", {})
        fixed = [key for key in ("max_lr", "base_lr") if options.get(key) is not None]
        if fixed and not any(_find_algorithm_field(key) == "schedule" for key, _, _ in self.steering):
            subject = f"a learning rate that {fixed[0]} of algorithm.schedule sets"
            raise self._make_refusal(first, subject, f"change {fixed[0]}")

    def _make_refusal(self, change: Change, subject: str, fix: str = "keep the setting") -> UserError:
        key, old, new = change
        refusal = f"{self.field} cannot change {subject} ({key} was {old!r}, is {new!r})"
        return UserError(f"{refusal}: {fix}, or start a new run")


def explain_rollback(setup: Setup, folder: CheckpointFolder, diverged_at: float = math.inf) -> str:
    """Return advice on resuming a diverged run from an earlier checkpoint; "" if it has none.

    Args:
        diverged_at: the sample count at the first loss that is not finite. Later weights may be finite, but are
            useless.
    """
    checkpoints = [checkpoint for checkpoint in folder.kept() if not checkpoint.is_last]
    before = [checkpoint for checkpoint in checkpoints if checkpoint.samples < diverged_at]
    if checkpoints and not before:
        return "all its checkpoints are later: raise checkpoint.keep to keep earlier ones"
    if not before or setup.algorithm.plans_by_budget:
        return ""
    start = _find_last_finite(before)
    rate = setup.algorithm.learning_rate / 4
    command = f"{shlex.quote(f'resume={shown(folder.run)}')} algorithm.learning_rate={rate:.3g}"
    if start is not _find_last_finite(checkpoints):  # a resume takes that one by itself
        command += f" checkpoint.resume_from={start.number}"
    oldest = checkpoints[0]
    further = "" if oldest is start else f" (checkpoint.resume_from={oldest.number} goes further back)"
    return f"to go back to epoch {start.samples / setup.problem.num_samples:.3g}, run with {command}{further}"


def format_changes(changes: Sequence[Change]) -> str:
    """Format changed settings for a message."""
    return ", ".join(dict.fromkeys(f"{key} from {old!r} to {new!r}" for key, old, new in changes))


def _find_algorithm_field(key: str) -> str:
    """Return the algorithm's field that a setting belongs to; "" for a setting outside `algorithm`."""
    return key.split(".")[1] if key.startswith("algorithm.") else ""


def _find_last_finite(checkpoints: Sequence[Checkpoint]) -> Checkpoint:
    """Return the last checkpoint whose values are all finite, or else the last one."""
    finite = [checkpoint for checkpoint in checkpoints if checkpoint.is_finite]
    return (finite or checkpoints)[-1]


def _is_off(value: Any) -> bool:
    """Return whether a setting is turned off, so that the algorithm acts like one that lacks the setting."""
    if value and isinstance(value, Mapping):
        return value.get("_target_") in [f"{cls.__module__}.{cls.__name__}" for cls in (Uncompressed, Mean)]
    return not value


def _is_default(setup: Setup, key: str) -> bool:
    """Return whether a setting has the default of its field."""
    group, *path = key.split(".")
    holder = getattr(setup, group, None) or getattr(setup.settings, group, None)
    for name in path[:-1]:
        holder = getattr(holder, name, None)
    if not path or not is_dataclass(holder):
        return False
    matches = [field for field in fields(holder) if field.name == path[-1]]
    return any(getattr(holder, field.name) == field.metadata.get("default", field.default) for field in matches)
