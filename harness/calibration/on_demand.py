"""Prepares the stored calibration for a command: measures what it lacks, and replaces it if it was disturbed."""

from collections.abc import Set

from harness.calibration import files, memory, other_programs, parts, twins
from harness.calibration.constant import MeasuredConstant
from harness.calibration.files import Stored
from harness.calibration.storing import lock_calibration, seats, store_calibration
from harness.records import stored_calibration
from harness.records.stored_calibration import ASSUMED
from harness.terminal.progress import Progress
lazy from harness.calibration.everything import calibrate_parts  # takes seconds

# These values and sim_cpu's memory stand in for constants that are not measured yet. No time depends much on them.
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
    files.check_stored_path(stored_calibration.path())
    with lock_calibration(progress):
        if stored_calibration.is_usable():
            return
        if (file := stored_calibration.path()).is_file():
            backup = file.replace(file.with_suffix(".damaged"))
            progress.say(f"note: the stored calibration is damaged, and is measured again; its text is now in {backup}")
        store_calibration(_make_blank())


def update_calibration(needed: Set[str], progress: Progress, may_replace: bool) -> None:
    """Add to the stored calibration the needed parts that it lacks.

    Args:
        may_replace: whether a disturbed calibration is measured again, if the cores are idle now.
    """
    file = stored_calibration.path()
    files.check_stored_path(file)
    with lock_calibration(progress):
        stored = files.read_stored(file)
        if stored.was_disturbed and may_replace and _are_cores_idle():
            progress.say("note: the stored calibration is measured again, since other programs disturbed it")
            stored = _make_blank()
        if lacking := needed - stored.parts:
            progress.say(f"note: the simulator first measures this machine: {parts.list_parts(lacking)}")
            calibrate_parts(lacking, stored, progress)


def _are_cores_idle() -> bool:
    return other_programs.measure_lost_frac(twins.real(None)) < other_programs.DISTURBED


def _make_blank() -> Stored:
    """Return a calibration with this machine's sizes, and placeholders for all that has to be measured."""
    machine = twins.real(None)
    default_memory = twins.option("hardware/memory/cascade_lake")
    assumed = {name: getattr(default_memory, name) for name in files.MEMORY} | PLACEHOLDERS
    constants = {name: MeasuredConstant(name, value, ASSUMED) for name, value in assumed.items()}
    constants |= {constant.name: constant for constant in (*memory.read_sizes(machine.topology), *seats(machine))}
    return Stored(list(constants.values()), frozenset())
