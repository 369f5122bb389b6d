"""The timings of a run's own training step, and the file through which the jobs of one command share them.

The simulator of this machine (`hardware=sim_here`) scales its prices, the simulated times of operators, to that step.
"""

import json
import math
import os
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from harness.errors import UserError
from harness.records.record import Record
from harness.records.stored_calibration import set_variable

VARIABLE = "TWINCLOCK_OWN_STEPS"  # the jobs of a sweep or a tuning find their file here
FILE = "own_steps.json"


@dataclass(frozen=True)
class Work:
    """The computation of a worker in one step, and the number of cores that do it at once.

    Args:
        problem: a hash of the model, the data and how they are read.
        is_native: whether a native kernel takes the steps, one for each sample.
        settings: a hash of the optimizer, the micro-batches, clipping and autocast.
    """

    problem: str
    is_native: bool
    cores: int
    batch_size: int
    settings: str


@dataclass(frozen=True)
class OwnStep:
    """A step that was timed on real cores, without communication.

    Args:
        step_s: its real seconds, with the reading of its batch.
        factor: the factor by which the simulator must multiply its prices to reproduce that time.
        loading_s: the seconds that reading a batch takes beyond its price, before the factor. It may be negative.
        disturbed_frac: the fraction of the time for which other programs took a core.
        doubt: a warning if the step's timings still disagreed after they were repeated; else "".
    """

    work: Work
    step_s: float
    factor: float
    loading_s: float = 0.0
    disturbed_frac: float = 0.0
    doubt: str = ""

    def scale_hardware(self, hardware: Any) -> Any:
        """Return simulated hardware on which the step takes the measured time."""
        compute = hardware.compute
        if self.work.is_native:  # a native kernel has no operators: its price is a time for each nonzero of a sample
            return replace(hardware, compute=replace(compute, nonzero_s=compute.nonzero_s * self.factor))
        compute = replace(compute, batch_overhead_s=max(0.0, compute.batch_overhead_s + self.loading_s))
        return replace(hardware, compute=compute, compute_factor=self.factor)


def find_nearest_step(steps: Sequence[OwnStep], work: Work) -> OwnStep | None:
    """Return the step that is most like some work, such as a trial's with another batch size; None if there is none."""

    def measure_distance(step: OwnStep) -> tuple[float, ...]:
        cores_distance = abs(math.log(step.work.cores / work.cores))
        batch_distance = abs(math.log(step.work.batch_size / work.batch_size))
        return cores_distance, batch_distance, step.work.settings != work.settings  # later entries only break ties

    return min((step for step in steps if step.work.is_native == work.is_native), key=measure_distance, default=None)


def parse_steps(entries: Iterable[dict[str, Any]]) -> tuple[OwnStep, ...]:
    """Return the steps that `dataclasses.asdict` has turned into these entries."""
    return tuple(replace(OwnStep(**entry), work=Work(**entry["work"])) for entry in entries)


def read_recorded_steps(directory: Path) -> tuple[OwnStep, ...]:
    """Return the steps that the run in a folder has timed; none if it has timed none, or there is no run."""
    with suppress(UserError, KeyError):
        return parse_steps(Record(directory).manifest()["scaling"]["steps"])
    return ()


def share_steps(directory: Path) -> AbstractContextManager[None]:
    """Let all runs in this block time each step once, also in child processes and after a resume."""
    return set_variable(VARIABLE, directory.absolute() / FILE)


def are_steps_shared() -> bool:
    """Return whether this run is a job of a sweep or a tuning."""
    return VARIABLE in os.environ


def read_shared_steps() -> tuple[OwnStep, ...]:
    """Return the steps that other jobs of this command have timed."""
    if not are_steps_shared() or not Path(os.environ[VARIABLE]).is_file():
        return ()
    return parse_steps(json.loads(Path(os.environ[VARIABLE]).read_text(encoding="utf-8")))


def add_shared_steps(steps: Sequence[OwnStep]) -> None:
    """Pass steps on to the other jobs of this command, if it has any. The caller holds the calibration's lock."""
    if not are_steps_shared():
        return
    file = Path(os.environ[VARIABLE])
    partial = file.with_suffix(".partial")
    partial.write_text(json.dumps(list(map(asdict, (*read_shared_steps(), *steps))), indent=1) + "\n", encoding="utf-8")
    partial.replace(file)
