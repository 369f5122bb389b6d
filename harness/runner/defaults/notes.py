"""Says in one line which defaults a run has taken. Its manifest keeps the reason for each."""

from collections.abc import Sequence

from harness.runner.setup import Setup
from harness.settings.arguments import read_setting_key
from harness.settings.default_problem import DefaultProblem, choose_default_problem
from harness.settings.defaults import REPLACES
from harness.terminal.commands import typed


def find_default_problem(setup: Setup) -> DefaultProblem | None:
    """Return the problem that a run has taken by default; None if the user or a file may have chosen it."""
    invocation = setup.invocation
    has_usual_config = invocation.config is not None and invocation.hydra.job.config_name == "config"
    if not has_usual_config or invocation.choices.get("experiment"):
        return None
    if "problem" in map(read_setting_key, invocation.overrides):
        return None
    default = choose_default_problem(setup.choices["algorithm"], invocation.overrides)
    return default if default.name == setup.choices["problem"] else None


def join_default_notes(setup: Setup, notes: Sequence[str]) -> list[str]:
    """Return the notes to print before a run: one for its default problem and all replaced defaults, and the others."""
    settings = {}  # by key, since a later check may lower the number of workers again
    others = []
    for note in notes:
        setting, replaces, _ = note.partition(REPLACES)
        if replaces:
            settings[setting.partition("=")[0]] = setting
        else:
            others.append(note)
    reasons = f"; `{typed('show')} RUN` gives the reasons" if settings and setup.tracking.writes_files else ""
    default = find_default_problem(setup)
    if default and default.reason:
        others.insert(0, f"problem={default.name} is the default here, since {default.reason}")
    elif default:
        settings = {"problem": f"problem={default.name}", **settings}
    if not settings:
        return others
    return [f"defaults taken: {' '.join(settings.values())}{reasons}", *others]
