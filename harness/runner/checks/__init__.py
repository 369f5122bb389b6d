"""Step 2: the checks of a run, by their subject. `order.py` lists them in their order.

A check is a function of a `Setup`. It refuses the run by raising a `UserError` whose sentence names a fix. Otherwise it
returns its findings: notes of one line each and, if it adapts the run, the setup that the later checks get.
"""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from harness.errors import UserError
from harness.records.migrations.formats import read_release
from harness.records.record import Record, has_run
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
    """Refuse a new run. Work that has begun, perhaps under a release without the check, gets a note instead."""
    if not continues_stored_work(setup):
        raise UserError(sentence)
    return [sentence]


def continues_stored_work(setup: Setup) -> bool:
    """Return whether a run is resumed, or belongs to a sweep or tuning in which it has predecessors."""
    invocation = setup.invocation
    if invocation.sibling is not None or (invocation.has_directory and has_run(invocation.directory)):
        return True
    return invocation.sweep is not None and _has_old_job(Path(invocation.sweep.directory))


def _has_old_job(sweep_folder: Path) -> bool:
    """Return whether the oldest job of a sweep comes from a release that has refused less."""
    files = sorted(sweep_folder.glob("*/manifest.json"), key=lambda file: file.stat().st_mtime)
    return bool(files) and read_release(Record(files[0].parent).manifest()) < (0, 23)
