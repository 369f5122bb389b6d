"""The launcher's entry point and report of earlier versions, which leave no record."""

from math import inf
from pathlib import Path

from rich.console import Console

from hardware.base import Hardware
from hardware.launcher.common.options import Options
from hardware.launcher.simulated.restarts import execute
from hardware.launcher.simulated.run import check
from hardware.simulated.execution import timeline
from hardware.simulated.machine import Simulated, Simulation
from harness.errors import UserError, find_remedy
from harness.terminal.console import Terminal


def run(hardware: Hardware, options: Options) -> int:
    """Run a script in virtual time, write its timeline, and return 0; raise its failure if it has one."""
    if not isinstance(hardware, Simulated):
        raise UserError("--hardware must be simulated, such as sim_ethernet: `twinclock launch` runs real ones too")
    check(hardware, options)
    last = execute(hardware, options, identity={"hardware": options.hardware})[-1]
    if options.timeline and last.timeline is not None:
        last.timeline(Path(options.timeline))
    if last.failure is not None:
        raise last.failure
    return 0


def write_timeline(simulation: Simulation, path: Path) -> None:
    """Write the timeline; if that fails, the run ends with an error that says why."""
    try:
        written = timeline.write(path, [place.timelines.account for place in simulation.places])
    except OSError as error:
        failure = UserError(
            f"--timeline {path} cannot be written ({error.strerror}): {find_remedy(error)}choose another"
        )
        simulation.failure = simulation.failure or failure
        return
    part = "" if written.until_s == inf else f", only those that begin before {written.until_s:.6g} s"
    console().print(f"  timeline    {path}: {written.events} events{part}, for ui.perfetto.dev")


def console() -> Console:
    """Return the console for the launcher's own messages."""
    return Terminal(stderr=True, highlight=False, soft_wrap=True)


def show(simulation: Simulation, host_s: float) -> None:
    """Print where the virtual time went, and how much was sent."""
    reports = simulation.reports()
    traffic = simulation.traffic()
    virtual_s = max(report.finish_s for report in reports)
    total_s = sum(report.finish_s for report in reports) or 1.0
    shares = {
        "compute": sum(report.compute_s for report in reports) / total_s,
        "communication not hidden behind it": sum(report.comm_s for report in reports) / total_s,
        "issuing": sum(split.issuing_s for split in simulation.splits()) / total_s,
        "idle": sum(report.idle_s for report in reports) / total_s,
    }
    overlap_frac = simulation.overlap_frac()
    sent_bytes = sum(report.sent_bytes for report in reports)
    wire_bytes = sum(carried.wire_bytes for carried in traffic.values())
    told = console()
    told.print(f"{len(reports)} ranks: {virtual_s:.6g} virtual s in {host_s:.3g} host s")
    if said := [f"{share:.0%} {name}" for name, share in shares.items() if share >= 0.005]:
        told.print(f"  time        {', '.join(said)}")
    if overlap_frac is not None:
        told.print(f"  overlap     {overlap_frac:.0%} of communication is hidden behind computation")
    told.print(f"  sent        {sent_bytes / 1e6:.4g} MB by ranks, which are {wire_bytes / 1e6:.4g} MB on links")
    for report in reports:
        if report.finish_s >= (dies_s := simulation.machine.engine.deaths.get(report.rank, inf)):
            told.print(f"  died        rank {report.rank} at {dies_s:.6g} s")
    for name, busiest in [*traffic.items()][:1]:
        busy = busiest.busy_s / virtual_s if virtual_s else 0.0
        told.print(f"  busiest     {name}: in use {busy:.0%} of the time, {busiest.wire_bytes / 1e6:.4g} MB")
