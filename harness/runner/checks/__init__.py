"""Step 2: the checks of a run, by their subject. `order.py` lists them in their order.

A check is a function of a `Setup`. It refuses the run by raising a `UserError` whose sentence names a fix. Otherwise it
returns its findings: notes of one line each and, if it adapts the run, the setup that the later checks get.
"""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from harness.errors import UserError
from harness.records.migrations.formats import SWEEP_FORMAT, SWEEP_RELEASE, Release, parse_release, read_command_file
from harness.records.record import has_run
from harness.runner.setup import Setup
from harness.settings.folders import SWEEP_FILE

Findings = Sequence[str | Setup]
Check = Callable[[Setup], Findings]


def apply_checks(setup: Setup, checks: Iterable[Check]) -> tuple[Setup, list[str]]:
    """Run checks in their order. Return the setup as they have adapted it, and their notes."""
    notes = []
    for check in checks:
        for finding in check(setup):
            if isinstance(finding, Setup):
                setup = finding
            else:
                notes.append(finding)
    return setup, notes


def refuse_new_run(setup: Setup, sentence: str, since: Release = (0, 23)) -> list[str]:
    """Refuse a new run. Work that has begun, perhaps before the release `since` added the check, gets a note."""
    if not continues_stored_work(setup, since):
        raise UserError(sentence)
    return [sentence]


def continues_stored_work(setup: Setup, since: Release = (0, 23)) -> bool:
    """Return whether a run is resumed, takes the settings of a stored job, or is in a sweep from before `since`."""
    invocation = setup.invocation
    if invocation.sibling is not None or (invocation.has_directory and has_run(invocation.directory)):
        return True
    return is_in_earlier_sweep(setup, since)


def is_in_earlier_sweep(setup: Setup, since: Release = (0, 23)) -> bool:
    """Return whether a run is a job of a sweep that a release before `since` has begun."""
    invocation = setup.invocation
    if invocation.sweep is None or not (file := Path(invocation.sweep.directory, SWEEP_FILE)).is_file():
        return False
    return parse_release(read_command_file(file, SWEEP_FORMAT).get(SWEEP_RELEASE)) < since
