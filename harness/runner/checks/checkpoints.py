"""Refuses checkpoints and injected faults in runs that cannot have them."""

from harness.errors import UserError
from harness.problems.changed_attributes import find_changed_attributes
from harness.runner.checks import refuse_new_run
from harness.runner.evaluation.code_caveats import SAVE_STATE, join_names
from harness.runner.setup import Setup


def check_checkpoint_settings(setup: Setup) -> list[str]:
    """Refuse checkpoints and faults that cannot work, naming the setting. Return warnings of one line each."""
    checkpoint = setup.settings.checkpoint
    faults = setup.settings.faults
    settings = _list_enabled_settings(setup)
    if not settings:
        return []
    algorithm, hardware = (f"{group}={setup.choices[group]}" for group in ("algorithm", "hardware"))
    reasons = {
        f"{algorithm} trains no model": setup.algorithm.compared_with == "nothing",
        "replay= repeats a run without checkpoints or faults": setup.settings.replay is not None,
        "hardware.deaths lets the other ranks go on without a restart": setup.hardware.known_settings.deaths,
    }
    for reason, holds in reasons.items():
        if holds:
            refuse_checkpoints(setup, reason)
    if faults.is_on and setup.hardware.joins_world:
        refusal = f"{settings[-1]} cannot be set with {hardware}, whose launcher starts the ranks"
        raise UserError(f"{refusal}: use hardware=cpu")
    if not checkpoint.is_on:
        effect = "each fault restarts the whole run"
        return [f"{settings[0]} without checkpoint.every_s or checkpoint.every_epochs: {effect}"]
    if reason := _explain_no_checkpoints(setup):
        raise UserError(f"{settings[0]} cannot be set, since {reason}")
    if unsaved := join_names(find_changed_attributes(setup.problem).unsaved):
        cause = f"the checkpoints of {settings[0]} cannot save {unsaved}, which training changes and later steps need"
        return refuse_new_run(setup, f"{cause}: {SAVE_STATE}")
    return []


def refuse_checkpoints(setup: Setup, reason: str) -> None:
    """Refuse a run for this reason if it has checkpoints or faults."""
    if settings := _list_enabled_settings(setup):
        raise UserError(f"{settings[0]} cannot be set, since {reason}: leave out one of them")


def _list_enabled_settings(setup: Setup) -> list[str]:
    checkpoint = setup.settings.checkpoint
    settings = [f"checkpoint.{key}" for key in ("every_epochs", "every_s") if getattr(checkpoint, key) is not None]
    if checkpoint.keep:
        settings.append("checkpoint.keep")
    return settings + [f"faults.{key}" for key in ("times_s", "mtbf_s") if getattr(setup.settings.faults, key)]


def _explain_no_checkpoints(setup: Setup) -> str:
    """Return why a run cannot have checkpoints, with a fix; "" if it can."""
    kind = type(setup.algorithm)
    if not kind.tracks_state:
        fix = "call worker.state.track(...) in `train`, and set tracks_state = True (docs/guides/algorithms.md)"
        return f"{kind.__name__} of algorithm={setup.choices['algorithm']} does not declare its state: {fix}"
    if not setup.tracking.writes_files:
        return "tracking=none keeps no files: use tracking=files"
    if setup.data.order == "permuted" and setup.num_workers > 1:
        return "workers of data.order=permuted wait for each other between epochs: use data.order=index"
    if setup.algorithm.known_settings.balance == "measured":
        return "algorithm.balance=measured may cut other stages when the run resumes: choose another balance"
    return ""
