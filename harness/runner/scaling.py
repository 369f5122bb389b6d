"""The settings `measured.*`, and how a simulated machine is scaled to them, or to the steps that `sim_here` times."""

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from omegaconf.errors import OmegaConfBaseException

from harness.errors import UserError, require
from harness.records.metrics import Summary
from harness.records.own_steps import OwnStep, parse_steps
from harness.records.record import Record
from harness.rules import Component, Positive
from harness.settings.invocation import Invocation
lazy from hardware.simulated.network.measured import Timings  # real runs need no simulator
lazy from hardware.simulated.network.nccl_tests import read_timings  # real runs need no simulator

_MOST_IN_A_HOST = 16  # a simulated "host" with more GPUs is an NVLink rack, in which nccl-tests sees many hosts


@dataclass(frozen=True)
class Measurements(Component):
    """The user's measurements of a step and of collectives.

    Args:
        step_s: the seconds of a step. Without `settings`, it is a step of this run's model and batch on one device.
        settings: the whole command line that predicts the measured step. With `run`, it describes the hardware only.
        run: the folder of a real run, whose step counts.
        collectives: a file with the output of nccl-tests, or a folder of such files.
    """

    step_s: Positive | None = None
    settings: str | None = None
    run: str | None = None
    collectives: str | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = "must be left out beside measured.run, which has its own step"
        require(not (self.run and self.step_s), "measured.step_s", rule, self.step_s)
        rule = "needs the time of that step: add measured.step_s=SECONDS"
        require(self.has_step or not self.settings, "measured.settings", rule, self.settings)

    @property
    def has_step(self) -> bool:
        """Whether a step was measured."""
        return bool(self.step_s or self.run)


@dataclass(frozen=True)
class Scaling:
    """The result of the measurements. A manifest stores it, so that a run needs their files only once.

    Args:
        given: the values of the settings `measured.*` that it comes from.
        compute_factor: the factor of all computing times; None if no step was measured.
        timings: the fields of the `Timings` of each measured collective.
        note: a sentence that says what the run is scaled by.
        device: the device that the factor holds for; "" without a factor.
        steps: the steps that a twin of this machine has timed for the run and its baselines; see `Setup.own_step`.
        warning: a sentence that says why a measurement is missing or cannot be trusted.
    """

    given: Mapping[str, Any] = field(default_factory=dict)
    compute_factor: float | None = None
    timings: list[dict[str, Any]] = field(default_factory=list)
    note: str = ""
    device: str = ""
    steps: tuple[OwnStep, ...] = field(default=(), kw_only=True)
    warning: str = field(default="", kw_only=True)

    def scale_hardware(self, hardware: Any) -> Any:
        """Return simulated hardware with the measured speeds."""
        if self.compute_factor is not None:
            hardware = replace(hardware, compute_factor=self.compute_factor)
        if not self.timings:
            return hardware
        library = hardware.protocol.library
        require(library == "nccl", "measured.collectives", "needs hardware with NCCL, such as sim_dgx", library)
        per_host = getattr(hardware.network, "devices_per_host", 1)
        timings = [Timings(**stored) for stored in self.timings]
        if per_host > _MOST_IN_A_HOST:
            # Count each whole rack as one host, as the simulator does.
            timings = [replace(timing, num_hosts=math.ceil(timing.num_ranks / per_host)) for timing in timings]
        most_per_host = max(timing.ranks_per_host for timing in timings)
        rule = f"must be at least {most_per_host}, the GPUs of a host in measured.collectives"
        require(per_host >= most_per_host, "hardware.network.devices_per_host", rule, per_host)
        return replace(hardware, protocol=replace(hardware.protocol, timings=timings))

    def summarize(self) -> Summary:
        """Return the summary entries of a scaled run, by key of docs/reference/metrics.md."""
        entries: Summary = {"measured/note": self.note, "measured/compute_factor": self.compute_factor}
        return {key: value for key, value in entries.items() if value}

    def describe(self) -> dict[str, Any]:
        """Return the manifest entry of a scaled run."""
        return {"scaling": asdict(self)} if self.note or self.steps or self.warning else {}


def read_stored_scaling(measured: Measurements, invocation: Invocation) -> Scaling | None:
    """Return the scaling of the run that is resumed; None for a new run, other measurements or other hardware."""
    with suppress(UserError, KeyError, OmegaConfBaseException):  # a plan has no folder, and a new run no manifest
        manifest = Record(invocation.directory).manifest()
        stored = manifest["scaling"]
        # A run's tags begin with the names of its algorithm, its hardware and its problem.
        if stored["given"] == asdict(measured) and manifest["tags"][1] == invocation.choices["hardware"]:
            return Scaling(**stored | {"steps": parse_steps(stored.get("steps", ()))})
    return None


def read_collectives(measured: Measurements, num_hosts: int) -> Scaling:
    """Return the scaling by the measured collectives alone, for a run on this many hosts."""
    if not measured.collectives:
        return Scaling(asdict(measured))
    timings = read_timings(Path(measured.collectives).expanduser())
    kinds = ", ".join(dict.fromkeys(timing.kind for timing in timings))
    counts = ", ".join(map(str, sorted({timing.num_ranks for timing in timings})))
    largest_bytes = max(timing.sizes_bytes[-1] for timing in timings)
    extent = f"{kinds} on {counts} GPUs, up to {largest_bytes / 2**20:,.5g} MiB"
    note = f"the collectives in {measured.collectives} ({extent})"
    most_hosts = max(timing.num_hosts for timing in timings)
    if most_hosts == 1 and num_hosts > 1:
        note += ", but not between hosts, where none was measured"
    elif most_hosts < num_hosts:
        note += f", with the rates of {most_hosts} hosts assumed for {num_hosts}"
    return Scaling(given=asdict(measured), timings=list(map(asdict, timings)), note=note)
