"""Prepares a resume: chooses its checkpoint and its identity, and refuses a run that differs from the stored one.

A run's identity is its `RunInfo`, with its name, its ids and its tags. Some special cases of a resume:
- `pipedream` drains before each checkpoint, so it resumes to the weights of an unbroken run with the same checkpoints.
- With a longer budget, `federated`, `fedbuff` and `ensemble` keep their shorter last round or batch.
- If all processes were killed, the rows of up to 2 s are missing.
- An online W&B run keeps the rows that a resume abandons.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from hardware.simulated.machine import Simulated
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError, require
from harness.problems.sample_sketch import has_other_samples
from harness.records.canonical import digest
from harness.records.changed_files import ChangedFile
from harness.records.manifest import RunInfo
from harness.records.record import KEPT_BASELINES, Record
from harness.runner.identity import is_same_problem
from harness.runner.input_files import READ_ONCE, name_files
from harness.runner.program.stream_division import is_divided
from harness.runner.resume.rules import Resume, format_changes
from harness.runner.setup import Setup
from harness.sampling.policies import Partitioned
from harness.settings.defaults import RESUMING
from harness.settings.folders import shown
from harness.state.weights import set_weights_aside

CHANGED = "changed"  # the tag of a run whose settings changed at a resume
_SAVED_OBJECT = f"**/objects/*-{'[0-9a-f]' * 16}.pt"  # the pattern of the files that harness/api/objects.py writes


def prepare_resume(
    setup: Setup, info: RunInfo, record: Record, changed_files: Sequence[ChangedFile] = ()
) -> tuple[RunInfo, list[str]]:
    """Rewind a run's folder to the checkpoint that it resumes from. Return the run's identity, and notes.

    Args:
        info: the identity that `setup` would have as a new run.
        changed_files: the files that have changed since the run last started. An edited file changes the run, as a
            new learning rate does.

    Raises:
        UserError: if the run saves no checkpoints, has nothing left to do, or a fixed setting has changed.
    """
    manifest = record.manifest()
    folder = CheckpointFolder(record.directory)
    num_samples = setup.problem.num_samples
    resume = Resume(setup, info, folder, manifest, record.summary().get("run/status"))
    if not setup.settings.checkpoint.is_on:
        raise UserError(f"{resume.field} names a run without checkpoints: start a new one with checkpoint.every_s=600")
    resume.check()
    rule = f"names a run on {manifest.get('num_samples')} training samples: restore its data, or start a new run"
    require(manifest.get("num_samples", num_samples) == num_samples, resume.field, rule, num_samples)

    # Tell the user where the run continues, and what has changed.
    start = resume.start
    epoch = resume.samples / num_samples
    origin = f"epoch {epoch:.3g}, checkpoint {start.number}" if start else "the start: none was saved"
    notes = [RESUMING + origin]
    notes += [f"{key} was {old!r}, and is {new!r} from {origin}" for key, old, new in resume.changes]
    notes += [f"the number of hosts was {old}, and is {new} from {origin}" for _, old, new in resume.rehosting]
    edited_files = _select_edited_files(resume, changed_files)
    edited = name_files(edited_files)
    if edited:
        notes.append(_describe_edit(edited_files, f"from epoch {epoch:.3g} on"))
    notes += describe_changed_files(changed_files, edited_files)
    has_new_setting = any(key.startswith("problem.") for key, _, _ in resume.changes)
    if not (has_new_setting or changed_files or is_same_problem(setup, manifest["problem_id"])):
        notes.append("the files of the data or of the initial model were changed or copied since the run began")
    notes += _describe_changes(resume)

    # Remove what the run has saved after that checkpoint.
    aside = set_weights_aside(record.directory)  # they would pass for the result if the run is stopped again
    if aside:
        notes.append(f"the weights of the earlier attempt are moved to {shown(aside)}")
    notes += _go_back(resume)
    if edited and start is None:  # the run starts again, and its baselines may have read the earlier content
        (record.directory / KEPT_BASELINES).unlink(missing_ok=True)
    is_retry = resume.status == "diverged" or resume.asked  # `asked` is the checkpoint that `resume_from` names
    if is_retry or resume.steering or edited:  # the later rows are dropped, so that the tracker gets new ones
        Record(record.directory).rewrite([row for row in record.rows() if row["progress/sample"] <= resume.samples])
    identity = _identify_run(resume, edited)
    if identity.changes and setup.settings.baseline != "none":
        notes.append("there is no speedup, since a resume has changed the run's settings or files")
    return identity, notes


def keep_state_on_cpu(setup: Setup, record: Record) -> tuple[Setup, list[str]]:
    """Let a simulation go on without the GPU if its checkpoint cannot move there. Return the setup, and notes.

    A checkpoint of the CPU does not tell which tensors of a rank's own state would belong on a GPU. So only a run that
    may change its layout can move. Call this after `prepare_resume`.
    """
    start = CheckpointFolder(record.directory).latest()
    hardware = setup.hardware
    if not (isinstance(hardware, Simulated) and hardware.values_on == "cuda" and start and start.is_from_cpu):
        return setup, []
    shares_data = isinstance(setup.data.at_hand(), Partitioned) and not is_divided(setup)
    if setup.algorithm.reshards and shares_data and not start.unmovable and start.format != 1:
        return setup, []
    note = "hardware.values_on=cuda has no effect, since the checkpoint has each rank's own state on the CPU"
    return replace(setup, hardware=replace(hardware, values_on=1)), [f"{note}: a number of threads may help"]


def _go_back(resume: Resume) -> list[str]:
    """Make the checkpoint from which a run resumes its latest, and return a note on the later ones.

    Unless the user has asked to go back, those are not finite, or follow a last step that the run now takes again.
    """
    start_number = resume.start.number if resume.start else 0
    later = [checkpoint for checkpoint in resume.folder.kept() if checkpoint.number > start_number]
    fate = "deleted"
    if later and resume.asked is not None:
        fate = f"moved to {shown(resume.folder.set_aside(later))}"
    resume.folder.go_back(resume.start)
    numbers = ", ".join(str(checkpoint.number) for checkpoint in later)
    return [f"the checkpoints after it are {fate}: {numbers}"] if later else []


def describe_changed_files(files: Sequence[ChangedFile], edited: Sequence[ChangedFile] = ()) -> list[str]:
    """Return a note that names the changed files other than the edited ones and their folders; [] if there are none."""
    others = []
    for file in files:
        if not any(edit.path.is_relative_to(file.path) for edit in edited):
            others.append(file)
    return [f"{name_files(others)} changed after the run began"] if others else []


def _describe_edit(files: Sequence[ChangedFile], when: str) -> str:
    if len({file.path for file in files}) == 1:
        return f"{name_files(files)} was edited, and the run uses the edited file {when}"
    return f"{name_files(files)} were edited, and the run uses the edited files {when}"


def _select_edited_files(resume: Resume, changed_files: Sequence[ChangedFile]) -> list[ChangedFile]:
    """Return the edited files that the remaining steps read.

    An object of a script that was saved again counts as code, since the checkpoint has the model's values. It is edited
    data only if the training samples differ.
    """
    unread = set(READ_ONCE) if resume.start else set(READ_ONCE) - {"weights.load"}  # a new start loads weights again
    unread.update(key for key, _, _ in resume.changes)  # such a setting names another file now
    edited = [file for file in changed_files if file.is_edited and file.setting not in unread]
    data_files = [file for file in edited if not file.path.full_match(_SAVED_OBJECT)]
    if data_files != edited and resume.start and not has_other_samples(resume.setup.problem, resume.manifest):
        return data_files
    return edited


def _describe_changes(resume: Resume) -> list[str]:
    """Return a note for each way in which the resumed run may differ from one that had its new settings all along."""
    setup = resume.setup
    notes = []
    if resume.start is None:
        return []
    if resume.moving and setup.problem.traits.is_random:
        notes.append("in another layout, dropout and augmentation draw other random numbers")
    if _changes_schedule(resume):
        consequence = "the learning rate may jump, since the steps so far followed the earlier budget"
        notes.append(f"algorithm/schedule follows the budget: from here on it follows the new one; {consequence}")
    if resume.limits and resume.start.is_last and setup.algorithm.takes == "own":
        notes.append("the last round or batch of the earlier budget may have been shorter than in a long run")
    return notes


def _changes_schedule(resume: Resume) -> bool:
    schedule = resume.setup.algorithm.known_settings.schedule
    return bool(resume.limits and schedule is not None and schedule.follows_budget)


def _identify_run(resume: Resume, edited: str) -> RunInfo:
    """Return the run's identity. If settings have changed, it describes the part since then, and pairs with no twin.

    Args:
        edited: the names of the input files whose content has changed, or "".
    """
    manifest = resume.manifest
    info = resume.info
    new_changes = [*resume.moving, *resume.rehosting, *resume.steering]
    if _changes_schedule(resume):
        new_changes += resume.limits
    epoch = resume.samples / resume.setup.problem.num_samples
    changes = list(manifest.get("changes", ()))
    if new_changes:
        changes.append(f"at epoch {epoch:.3g}, {format_changes(new_changes)}")
    if edited:
        changes.append(f"at epoch {epoch:.3g}, an edit of {edited}")
    changes = changes if resume.start else []  # a run that starts again has its new settings all along
    identity = {key: manifest[key] for key in ("id", "group", "problem_id", "varied")}
    if not new_changes and changes == manifest.get("changes", []):
        identity |= {key: manifest[key] for key in ("name", "pair_id")}
    elif changes:
        identity |= {"name": f"{info.name}-{CHANGED}", "pair_id": digest([manifest["id"], changes])}
    mixes_clocks = bool(changes) and (manifest.get("mixes_clocks", False) or manifest["kind"] != info.kind)
    tags = [*info.tags, CHANGED] if changes else list(info.tags)
    return replace(info, **identity, tags=tags, changes=changes, mixes_clocks=mixes_clocks)


def describe_identity(info: RunInfo, setup: Setup, manifest: dict[str, Any]) -> dict[str, Any]:
    """Return the manifest entries that describe a resumed run's identity, given the result of `prepare_resume`."""
    entries = {"name": info.name, "kind": info.kind, "clock": info.clock_kind, "pair_id": info.pair_id}
    # The first three tags name the algorithm, the hardware and the problem, which `info` has up to date.
    other_tags = [tag for tag in manifest["tags"][3:] if tag != CHANGED]
    tags = list(dict.fromkeys([*info.tags, *other_tags]))
    changed: dict[str, Any] = {}
    if info.changes or "changes" in manifest:
        changed = {"changes": info.changes, "mixes_clocks": info.mixes_clocks}
    has_moved = info.num_workers != manifest["num_workers"] or info.tags[0] != manifest["tags"][0]  # [0]: algorithm
    if has_moved or setup.algorithm.batch_size != manifest["config"]["algorithm"]["batch_size"]:
        changed["was_resharded"] = True
    if info.num_hosts or "num_hosts" in manifest:
        changed["num_hosts"] = info.num_hosts
    return entries | changed | {"num_workers": info.num_workers, "tags": tags, "step_samples": setup.update_samples}
