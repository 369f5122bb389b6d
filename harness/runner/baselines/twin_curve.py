"""Gives a twin its baseline without training: a stored curve, at the step time that the twin has measured."""

from collections.abc import Sequence

from algorithms.sgd import SGD
from hardware.base import Execution, WorkerReport
from harness.records.manifest import RunInfo
from harness.records.metrics import Row, summarise
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.runner.evaluation.measurements import summarize_measurements
from harness.runner.setup import Setup
from harness.target import BLEW_UP, GIVEN_UP, STOPPED

CURVE_ID = "run/curve_id"


def has_measured_step(baseline: Setup) -> bool:
    """Return whether a baseline consists of nothing but a step that its twin has timed."""
    step = baseline.own_step
    is_timed = step is not None and step.work == baseline.work and type(baseline.algorithm) is SGD
    return is_timed and baseline.hardware.known_settings.compute.jitter == "none" and not baseline.data.moves_rows


def time_curve(baseline: Setup, info: RunInfo, curve: Record) -> Outcome:
    """Return the outcome of a baseline that `has_measured_step`, from the record of a run with the same curve."""
    assert baseline.own_step is not None
    step_s = baseline.own_step.step_s
    rows = _time_rows(curve.rows(), step_s, baseline.step_samples)
    probes = _time_rows(curve.probes(), step_s, baseline.step_samples)
    run_s = rows[-1]["time/run_s"]
    worker = WorkerReport(rank=0, finish_s=run_s, compute_s=run_s, comm_s=0.0, idle_s=0.0, sent_bytes=0)
    num_samples = baseline.problem.num_samples
    summary = summarise(Execution(workers=[worker]), rows, num_samples, 1, baseline.settings.target, probes)
    trained = curve.summary()
    summary |= {key: trained[key] for key in (BLEW_UP, GIVEN_UP, STOPPED, "run/warning") if key in trained}
    summary[CURVE_ID] = trained.get(CURVE_ID, trained["run/id"])
    summary |= summarize_measurements(baseline, info.calibration) | info.stamp([])
    return Outcome(rows, summary, facts={}, tags=[], failure=None, probes=probes)


def _time_rows(rows: Sequence[Row], step_s: float, step_samples: int) -> list[Row]:
    timed_rows = []
    for row in rows:
        timed = row | {"time/run_s": step_s * row["progress/sample"] / step_samples}
        timed.pop("time/left_s", None)
        if "perf/samples_per_s" in row:
            timed |= {"perf/samples_per_s": step_samples / step_s, "perf/updates_per_s": 1 / step_s}
        timed_rows.append(timed)
    return timed_rows
