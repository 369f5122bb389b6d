"""Says in one line which defaults a run has taken. Its manifest keeps the reason for each."""

from collections.abc import Sequence

from harness.runner.setup import Setup
from harness.settings.default_problem import problem_for
from harness.settings.defaults import REPLACES
from harness.terminal.commands import typed


def has_default_problem(setup: Setup) -> bool:
    """Return whether a run trains its algorithm's default problem, and the user has typed nothing about problems."""
    invocation = setup.invocation
    has_usual_config = invocation.config is not None and invocation.hydra.job.config_name == "config"
    if not has_usual_config or invocation.choices.get("experiment"):
        return False  # a file may have chosen the problem
    if any(override.lstrip("+~").startswith("problem") for override in invocation.overrides):
        return False
    return setup.choices["problem"] == problem_for(setup.choices["algorithm"])


def join_default_notes(setup: Setup, notes: Sequence[str]) -> list[str]:
    """Return the notes to print before a run: one for its default problem and all replaced defaults, and the others."""
    settings = []
    others = []
    for note in notes:
        setting, replaces, _ = note.partition(REPLACES)
        if replaces:
            settings.append(setting)
        else:
            others.append(note)
    reasons = f"; `{typed('show')} RUN` gives the reasons" if settings and setup.tracking.writes_files else ""
    if has_default_problem(setup):
        settings.insert(0, f"problem={setup.choices['problem']}")
    if not settings:
        return others
    return [f"defaults taken: {' '.join(settings)}{reasons}", *others]
