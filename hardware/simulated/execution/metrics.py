"""Collects the metrics that only a simulation has, such as its speed and its busiest link."""

from typing import Any

from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.network.measured import MISSING_TESTS


def collect_metrics(simulation: Simulation, run_s: float, host_s: float) -> dict[str, Any]:
    """Return the metrics of a simulation that has taken `run_s` virtual and `host_s` real seconds."""
    machine = simulation.machine
    overlap_frac = simulation.overlap_frac()
    metrics: dict[str, Any] = {"sim/events_per_s": machine.engine.events / host_s}
    if overlap_frac is not None:
        metrics["perf/overlap_frac"] = overlap_frac
    fabric = machine.fabric
    if any(fabric.host_bytes):
        metrics["comm/host_bytes_total"] = sum(fabric.host_bytes)
    timings = getattr(fabric.protocol, "timings", ())  # the user's results of nccl-tests, which only NCCL has
    if missing_tests := fabric._plans.measured.list_missing_tests(timings):
        metrics[MISSING_TESTS] = missing_tests
    if unpriced := machine.repeats.count_unpriced():
        metrics["sim/unpriced_operators"] = dict(unpriced.most_common())
    if run_s > 0:
        metrics["sim/slowdown"] = host_s / run_s
        if traffic := simulation.traffic():
            busiest = next(iter(traffic))  # the links are sorted by their load
            metrics |= {"sim/busiest_link": busiest, "sim/busiest_link_frac": traffic[busiest].busy_s / run_s}
    return metrics | (machine.models.metrics() if machine.models is not None else {})
