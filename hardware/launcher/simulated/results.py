"""Collect the results of a script's simulation."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from typing import Any

from hardware.base import WorkerReport
from hardware.launcher.common.attempt import ScriptAttempt, last_of_all, measured
from hardware.launcher.simulated.ranks.proxy import Proxy
from hardware.simulated.devices.account import TimeSplit
from hardware.simulated.execution.timeline import workers_of
from hardware.simulated.machine import Simulation
from hardware.timeline import write


def attempt_of(simulation: Simulation, proxies: Sequence[Proxy], host_s: float) -> ScriptAttempt:
    """Return the attempt that a simulation has ended with.

    Args:
        proxies: the objects that stand for the ranks in the launcher's process.
        host_s: the time that the simulation took.
    """
    places = simulation.places
    reports = [proxy.told for proxy in proxies]  # the results that each rank has sent at its end
    steps_s = []
    notes: list[str] = []
    for proxy in proxies:
        steps_s.append([end.at_s for end, _ in proxy.steps if end.happened])
        notes += proxy.told.get("notes", ())
    logged = next((proxy.logged for proxy in proxies if proxy.logged), [])  # the W&B rows of the first rank that logs
    accounts = [place.timelines.account for place in places]
    attempt = ScriptAttempt(
        failure=simulation.failure,
        end_s=max(place.finish_s for place in places),
        steps_s=last_of_all(steps_s),
        sent=[simulation.machine.fabric.sent[place.rank].steps for place in places],
        logged=logged,
        timeline=partial(write, clock="virtual", workers=workers_of(accounts)),
        notes=list(dict.fromkeys(notes)),
    )
    attempt.metrics = _compute_metrics(simulation, attempt.end_s, host_s)
    if unpriced := sum((Counter(report.get("unpriced")) for report in reports), Counter[str]()):
        attempt.metrics["sim/unpriced_operators"] = dict(unpriced.most_common())
    if reads := _merge_reads(reports):
        attempt.metrics["predicted/reads"] = reads
    if traffic := simulation.traffic():
        attempt.facts["links"] = {name: asdict(carried) for name, carried in traffic.items()}
    if attempt.failure is None:
        _add_workers(attempt, simulation, proxies)
    return attempt


def _merge_reads(reports: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the lines of the script that read fake tensors, and the stand-in value that each got in the first rank."""
    reads: dict[str, dict[str, Any]] = {}
    for report in reports:
        for line, (stand_in, count) in report.get("reads", {}).items():
            reads.setdefault(line, {"place": line, "given": stand_in, "count": count})
    return list(reads.values())


def _add_workers(attempt: ScriptAttempt, simulation: Simulation, proxies: Sequence[Proxy]) -> None:
    """Add how each rank has spent the measured span of time, and how much of the communication was hidden."""
    begin_s, end_s = measured(attempt.steps_s, attempt.end_s)
    splits: list[TimeSplit] = []
    for place, proxy in zip(simulation.places, proxies, strict=True):
        account = place.timelines.account
        until_s = min(max(place.finish_s, begin_s), end_s)  # the rank's end, clipped to the span
        split = account.split(until_s).since(account.split(begin_s))  # its seconds in the span, by activity
        splits.append(split)
        whole_bytes = simulation.machine.fabric.sent_bytes[place.rank]
        bytes_by_step = [sent_so_far for _, sent_so_far in proxy.steps]  # the span is from the first step to the last
        sent_bytes = bytes_by_step[-1] - bytes_by_step[0] if len(bytes_by_step) > 1 else whole_bytes
        comm_s = max(0.0, split.exposed_s)  # rounding can make these two negative
        idle_s = max(0.0, split.idle_s)
        peaks: dict[str, Any] = {name: proxy.told.get(name) for name in ("peak_bytes", "device_peak_bytes")}
        report = WorkerReport(place.rank, until_s - begin_s, split.compute_s, comm_s, idle_s, sent_bytes, **peaks)
        attempt.workers.append(report)
    hidden_s = sum(split.hidden_s for split in splits)  # communication during computing; the rest is exposed
    communication_s = hidden_s + sum(split.exposed_s for split in splits)
    if communication_s > 1e-9 * end_s:  # more than a rounding error
        attempt.metrics["perf/overlap_frac"] = min(1.0, max(0.0, hidden_s / communication_s))


def _compute_metrics(simulation: Simulation, end_s: float, host_s: float) -> dict[str, Any]:
    machine = simulation.machine
    total_bytes = sum(machine.fabric.sent_bytes[place.rank] for place in simulation.places)
    metrics: dict[str, Any] = {"comm/bytes_total": total_bytes}
    if died := sorted(machine.engine.died.items(), key=lambda death: death[::-1]):  # by time, and then by rank
        metrics["run/deaths"] = [{"rank": rank, "time_s": time_s} for rank, time_s in died]
    if end_s > 0:
        metrics["sim/slowdown"] = host_s / end_s
        if traffic := simulation.traffic():
            name = next(iter(traffic))  # the busiest link comes first
            metrics |= {"sim/busiest_link": name, "sim/busiest_link_frac": traffic[name].busy_s / end_s}
    return metrics
