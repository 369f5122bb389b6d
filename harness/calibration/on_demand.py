"""Keeps the stored calibration fit for a command: checks what it has, and measures what it lacks."""

import time
from collections.abc import Set
from dataclasses import replace

from harness.calibration import drift, files, memory, parts, twins
from harness.calibration.constant import Constant
from harness.calibration.files import Stored
from harness.calibration.storing import lock_calibration, seats, store_calibration
from harness.records import stored_calibration
from harness.records.stored_calibration import ASSUMED
from harness.terminal.commands import typed
from harness.terminal.progress import Progress

FRESH_S = 30.0  # a calibration that was measured or checked less than this long ago is not checked
# With the memory of sim_cpu, these let the hardware be built before they are measured. No time depends much on them.
PLACEHOLDERS = {
    "flops_per_s.float32": 1e11,
    "flops_per_s.float64": 5e10,
    "memory_bytes_per_s": 1e10,
    "host_bytes_per_s": 1e10,
    "operator_overhead_s": 5e-6,
    "backward_overhead_s": 0.0,
    "batch_overhead_s": 3e-5,
    "nonzero_s": 2e-9,
    "start_s": 0.0,
    "meeting_s": 0.0,
    "network.latency_s": 2e-5,
    "network.bandwidth_bytes_per_s": 2e9,
    "protocol.after_computing_s": 0.0,
    "protocol.core_share": 0.0,
}


def create_calibration(progress: Progress) -> None:
    """Store a calibration without measurements, which has this machine's sizes, unless there is a usable one.

    Raises:
        UserError: if the file cannot be written, or this system cannot be measured.
    """
    memory.check_system()
    files.check_folder(stored_calibration.path().parent, stored_calibration.VARIABLE)
    with lock_calibration(progress):
        if stored_calibration.is_usable():
            return
        if (file := stored_calibration.path()).is_file():
            kept = file.replace(file.with_suffix(".damaged"))
            progress.say(f"note: the stored calibration is damaged, and is measured again; its text is now in {kept}")
        store_calibration(_make_blank())


def update_calibration(needed: Set[str], unchecked: Set[str], progress: Progress) -> None:
    """Check the stored calibration and add parts to it.

    Args:
        needed: the parts that it must have.
        unchecked: the parts whose probes are compared with their stored times.
    """
    file = stored_calibration.path()
    files.check_folder(file.parent, stored_calibration.VARIABLE)
    with lock_calibration(progress):
        stored = files.read_stored(file)
        if stored.probes is None:
            fix = f"`{typed('calibrate')}` replaces it"
            progress.say(f"note: the stored calibration is of an earlier version, and cannot be checked: {fix}")
            return
        names = [probe for part, probe in drift.PROBES.items() if part in unchecked & stored.parts]
        if names and not 0 <= time.time() - file.stat().st_mtime < FRESH_S:
            stored = _check_speed(stored, names, progress)
        if lacking := needed - stored.parts:
            progress.say(f"note: the simulator first measures this machine: {parts.list_parts(lacking)}")
            from harness.calibration.everything import calibrate_parts  # noqa: PLC0415 - takes seconds

            calibrate_parts(lacking, stored, progress)


def _check_speed(stored: Stored, names: list[str], progress: Progress) -> Stored:
    """Return the calibration rescaled to the present speed, or a blank one if it must be measured again."""
    probes = drift.Probes(twins.real(None).topology, names)
    probes.sample_for(drift.CHECK_S)
    factors = drift.find_factors(stored.probes or {}, probes.times)
    if not probes.are_disturbed and (stored.was_disturbed or drift.is_far(factors)):
        moved = f"times have changed too much ({drift.describe_factors(factors)})"
        reason = "other programs disturbed it" if stored.was_disturbed else moved
        progress.say(f"note: the stored calibration is measured again, since {reason}")
        return _make_blank()
    if factors := drift.damp_factors(factors):
        times = {name: seconds * factors.get(name, 1.0) for name, seconds in (stored.probes or {}).items()}
        stored = replace(stored, constants=drift.rescale_constants(stored.constants, factors), probes=times)
        store_calibration(stored)
        changes = drift.describe_factors(factors)
        progress.say(f"note: this machine's speed has changed, so its calibrated times are rescaled: {changes}")
    stored_calibration.path().touch()
    return stored


def _make_blank() -> Stored:
    """Return a calibration with this machine's sizes, and placeholders for all that has to be measured."""
    machine = twins.real(None)
    usual = twins.option("hardware/memory/cascade_lake")
    assumed = {name: getattr(usual, name) for name in files.MEMORY} | PLACEHOLDERS
    found = {name: Constant(name, value, ASSUMED) for name, value in assumed.items()}
    found |= {each.name: each for each in (*memory.read_sizes(machine.topology), *seats(machine))}
    return Stored([*found.values()], frozenset())
