"""Step 2: the checks of a run, by their subject. `order.py` lists them in their order.

A check is a function of a `Setup`. It refuses the run by raising a `UserError` whose sentence names a fix. Otherwise it
returns its findings: notes of one line each and, if it adapts the run, the setup that the later checks get.
"""

from collections.abc import Callable, Iterable, Sequence

from harness.errors import UserError
from harness.records.record import has_run
from harness.runner.setup import Setup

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


def refuse_new_run(setup: Setup, sentence: str) -> list[str]:
    """Refuse a new run. A run that has begun, perhaps under a release without the check, gets a note instead."""
    if not setup.invocation.has_directory or not has_run(setup.invocation.directory):
        raise UserError(sentence)
    return [sentence]
