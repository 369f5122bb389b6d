"""Step 5 of a run: saves its model, evaluates the remaining snapshots, and summarizes the result."""

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import NamedTuple

from algorithms.parts.federation.clients import WithClients
from hardware.base import Execution
from hardware.real.control.signals import deferred
from harness.core.evaluation.final_weights import write_models
from harness.core.measuring.measures import FINAL_TEST
from harness.core.program.program import Program
from harness.environment.whole_files import add_files
from harness.errors import Diverged, TwinclockError, Unexpected
from harness.problems.evaluation.tested_samples import select_test_metrics
from harness.records.manifest import RunInfo
from harness.records.metrics import GLOBAL_BATCH, Row, Summary, rates, retarget, summarise
from harness.records.outcome import Outcome
from harness.runner.checks.streams import suggest_stream_length
from harness.runner.defaults.batch import count_global_batch
from harness.runner.evaluation.code_caveats import list_code_caveats
from harness.runner.evaluation.failures import (
    find_diverged_search,
    find_divergence,
    find_misread_stream,
    find_missing_metric,
    find_missing_model,
    find_missing_observations,
    find_missing_weights,
)
from harness.runner.evaluation.last_weights import delete_unfinished_weights, keep_last_weights
from harness.runner.evaluation.live import Live
from harness.runner.evaluation.measurements import summarize_measurements
from harness.runner.evaluation.missed_target import diagnose_run, revise_target_advice
from harness.runner.evaluation.replicas import add_exchanges_
from harness.runner.evaluation.snapshots import Evaluator, Point, join_snapshots
from harness.runner.evaluation.stalling import describe_lost_patience
from harness.runner.evaluation.warnings import find_warnings
from harness.runner.kinds import choose_kind
from harness.runner.resume.attempts import Attempts
from harness.runner.resume.counts import count_worker_batches
from harness.runner.resume.rules import explain_rollback
from harness.runner.setup import Setup
from harness.state.weights import delete_weights
from harness.target import BLEW_UP, GIVEN_UP, STOPPED, Target, drop_crossing, has_blown_up
from harness.terminal.caveats import Caveat, store_caveats_

_TIMED = ("time/", "perf/", "goodput/", "target/time", "target/exchange", "target/advice")


class Executed(NamedTuple):
    """A run whose workers have returned.

    Args:
        execution: what the hardware has reported of the last attempt.
        live: the evaluation during the run. It has the rows so far, and the snapshots that are not evaluated yet.
        label: the text of the run's progress bar.
        home: the folder for the final model; None if it is not saved.
    """

    setup: Setup
    program: Program
    execution: Execution
    attempts: Attempts
    live: Live
    label: str
    home: Path | None


def evaluate_run(executed: Executed, info: RunInfo) -> Outcome:
    """Return the rows and the summary of a run. A failure is returned in the outcome, with the results up to it."""
    setup, program, execution, attempts, live, label, home = executed
    execution.observations = live.take(execution.observations)
    is_whole = live.trains and execution.failure is None  # the run trains a model, and has not failed
    is_trained = is_whole and not find_missing_model(execution.observations, setup.num_workers)
    has_weights = is_trained and setup.settings.weights.save and live.last and not program.evaluates_on_workers
    write_weights = partial(write_final_weights, setup, live.last, home) if has_weights else None
    saving_failure = _save_weights(write_weights, home) if write_weights and home else None
    if execution.failure is not None and home:
        if program.evaluates_on_workers:
            delete_unfinished_weights(home)
        elif live.trains and live.last and not attempts.attempt.has_checkpoint():
            saving_failure = _save_last_weights(executed, home)
    is_aborted = execution.failure is not None and saving_failure is not None  # Ctrl-C has come for the second time
    if execution.may_hold_locks or is_aborted:  # an evaluation would wait for a lock that a failed run has left held
        live.forgo_evaluations()
    unevaluated, evaluation_failure = live.conclude(execution.observations, label)
    execution.observations = [snapshot for snapshot in execution.observations if not snapshot.is_probe]
    final_test = execution.metrics.pop(FINAL_TEST, {})  # workers that evaluate have done it
    is_sound = is_trained and not (saving_failure or evaluation_failure or unevaluated or live.diverged)
    if is_sound and program.tests_final_model and live.last and not program.evaluates_on_workers:
        try:
            final_test = live.test_final_model(label)
        except KeyboardInterrupt as interrupt:
            evaluation_failure = interrupt
    with deferred() if execution.failure else nullcontext():  # another Ctrl-C would only lose the last rows
        summary = _summarize_execution(setup, program, execution, live, attempts, unevaluated, final_test)
    failure = execution.failure or saving_failure or evaluation_failure
    failure = failure or _find_failure(setup, execution, live, summary, home)
    if isinstance(failure, Diverged):
        failure = _add_rollback_advice(failure, setup, attempts, live)
        has_earlier_weights = program.evaluates_on_workers and attempts.attempt.start is None
        if home and (is_trained or has_earlier_weights):
            delete_weights(home)
    summary |= summarize_measurements(setup, info.calibration)
    summary = _finish_summary(summary, setup, info, live.rows, failure) | info.stamp(execution.tags)
    return Outcome(
        live.rows,
        summary | _summarize_batches(setup, execution, attempts),
        execution.facts,
        execution.tags,
        failure,
        timeline=execution.timeline,
        interleavings=execution.interleavings if _can_replay(setup, execution, attempts) else [],
        unevaluated=unevaluated,
        weights=None if failure else write_weights,
        was_told_to_stop=attempts.was_told_to_stop,
        probes=live.probes.rows,
        are_weights_saved=bool(home),
    )


def make_failed_outcome(info: RunInfo, failure: BaseException) -> Outcome:
    """Return the outcome of a run that failed before anything was observed."""
    if isinstance(failure, Exception) and not isinstance(failure, TwinclockError):
        failure = Unexpected.of(failure)
    return Outcome([], info.stamp([]), {}, [], failure)


def _summarize_execution(
    setup: Setup,
    program: Program,
    execution: Execution,
    live: Live,
    attempts: Attempts,
    unevaluated: int,
    final_test: Mapping[str, float] | str,
) -> Summary:
    """Return the metrics and the warning of an evaluated run. `unevaluated` counts the last rows without losses."""
    num_samples = setup.problem.num_samples
    target = setup.settings.target if live.trains else Target(None)
    add_exchanges_(setup, program, execution, live.rows, live.probes.rows)
    data_servers = setup.data.servers()
    summary = summarise(execution, live.rows, num_samples, setup.num_workers, target, live.probes.rows, data_servers)
    summary = live.measured.summarize(live.rows) | summary
    if execution.failure is None:
        summary = _summarize_attempts(summary, attempts, num_samples)
    if unevaluated and not summary.get("target/reached"):
        summary = retarget(summary, live.rows, None)  # the last losses are missing, so the target may have been reached
    if "search/trials" not in summary:  # each trial of a search may have another batch
        summary[GLOBAL_BATCH] = _count_step_samples(setup)
    if setup.num_servers:
        summary["run/num_servers"] = setup.num_servers
    summary |= {**setup.preflight.metrics, **setup.scaling.summarize()}
    is_whole = live.trains and execution.failure is None  # the run trains a model, and has not failed
    due_samples = program.budget_samples if program.ending is None else 0  # 0 if another limit may end the run
    stall = live.probes.describe_stall() if is_whole and not summary.get("target/reached") else ""
    has_ended_early = is_whole and summary.get("progress/sample", 0) < program.budget_samples
    lost_patience = describe_lost_patience(setup.settings.patience, live.rows) if has_ended_early else ""
    if lost_patience:
        summary[STOPPED] = lost_patience
    if stall or (lost_patience and summary.get("target/reached") is False):
        summary[GIVEN_UP] = True
    if is_whole and has_blown_up(summary, live.rows):
        summary[BLEW_UP] = True
    code_caveats = list_code_caveats(setup.problem) + _add_final_test_(summary, final_test)
    warnings = find_warnings(setup, summary, live.rows, due_samples if is_whole else None, stall)
    store_caveats_(summary, [*code_caveats, *warnings])
    return choose_kind(setup.problem, setup.timed_as).complete_summary(setup, execution, summary)


def _count_step_samples(setup: Setup) -> int:
    """Return the samples of one optimizer step, which a federated run counts over all clients of an update."""
    return count_global_batch(setup) if isinstance(setup.algorithm, WithClients) else setup.update_samples


def _find_failure(
    setup: Setup, execution: Execution, live: Live, summary: Summary, home: Path | None
) -> TwinclockError | None:
    """Return the first reason why a run has no usable result, although no worker has failed."""
    divergence = find_divergence(live.diverged, setup.problem.num_samples) or find_diverged_search(setup, summary)
    if not live.trains:
        return divergence
    return (
        find_missing_observations(execution)
        or find_missing_model(execution.observations, setup.num_workers)
        or divergence
        or find_missing_metric(setup, live.rows, setup.settings.target)
        or find_missing_weights(home)
        or find_misread_stream(setup, summary)
    )


def _add_rollback_advice(failure: Diverged, setup: Setup, attempts: Attempts, live: Live) -> Diverged:
    """Return the error with the command that resumes from before the divergence, if there is such a checkpoint."""
    folder = attempts.attempt.folder
    diverged_at = live.diverged.samples if live.diverged else math.inf
    rollback = explain_rollback(setup, folder, diverged_at) if folder else ""
    return Diverged(f"{failure}; {rollback}") if rollback else failure


def _finish_summary(
    summary: Summary, setup: Setup, info: RunInfo, rows: Sequence[Row], failure: BaseException | None
) -> Summary:
    """Return the summary with advice on a missed target, and without the entries that would mislead."""
    if isinstance(failure, Diverged):  # the last finite losses are not the run's result
        summary = {key: value for key, value in summary.items() if not key.startswith(("train/", "eval/"))}
        if summary.get("target/time_s"):
            summary = drop_crossing(summary)
    if failure is None:
        advice = diagnose_run(summary, rows, setup.algorithm)
        if advice:
            text = revise_target_advice(advice, setup, summary.get("progress/sample", 0), rows)
            summary = summary | {"target/advice": _lift_other_limits(text, setup)}
    if info.mixes_clocks:  # virtual and wall seconds do not add up
        summary = {key: value for key, value in summary.items() if not key.startswith(_TIMED)}
    return summary


def _can_replay(setup: Setup, execution: Execution, attempts: Attempts) -> bool:
    """Return whether timing has decided something in a run, and the recorded decisions suffice to repeat it."""
    has_decisions = any(rank.claims or rank.sources or rank.times for rank in execution.interleavings)
    # Only a run with checkpoints or faults has a goodput.
    return has_decisions and not setup.algorithm.needs_shared_memory and not attempts.goodput()


def _summarize_batches(setup: Setup, execution: Execution, attempts: Attempts) -> Summary:
    """Return `async/worker_batches` if several workers have claimed their batches as they needed them."""
    interleavings = [] if setup.algorithm.needs_shared_memory else execution.interleavings
    batches = count_worker_batches(attempts.attempt, interleavings)
    if setup.num_workers == 1 or not any(batches):
        return {}
    size = setup.preflight.replica_size  # the first worker of a replica claims the batches of all its workers
    return {"async/worker_batches": [batches[rank - rank % size] for rank in range(setup.num_workers)]}


def _summarize_attempts(summary: Summary, attempts: Attempts, num_samples: int) -> Summary:
    """Return the summary of the last execution with the goodput, time and rates of the whole run."""
    start = attempts.attempt.start
    updates = summary["progress/update"]
    summary = summary | attempts.goodput()
    if attempts.attempt.spent.total_s:  # earlier executions have used run time
        run_s = attempts.spent.total_s
        summary |= {"time/run_s": run_s} | rates(summary["progress/sample"], updates, run_s, num_samples)
    if start is None or attempts.attempt.counted is not None:
        return summary
    # The checkpoint has no counts, so only the bytes since the resume are known.
    if sent_bytes := summary.pop("comm/bytes_total", None):
        summary["comm/bytes_per_update"] = sent_bytes / max(1, updates - start.updates)
        summary.pop("comm/host_bytes_total", None)
    return summary


def _lift_other_limits(advice: str, setup: Setup) -> str:
    """Return the advice with overrides that lift the run's other limits, which would cut `budget.epochs` short."""
    budget = setup.settings.budget
    limits = {"steps": budget.steps, "tokens": budget.tokens, "rounds": budget.rounds, "seconds": budget.seconds}
    lifted = "".join(f"budget.{name}=null " for name, limit in limits.items() if limit is not None)
    lifted += "".join(f"{override} " for override in suggest_stream_length(setup))
    return advice.replace("budget.epochs=", f"{lifted}budget.epochs=")


def write_final_weights(setup: Setup, last: Point, home: Path | None, folder: Path) -> None:
    """Write the model of the last snapshots into `folder`, whose files are then moved to `home`."""
    snapshot = join_snapshots(last)[0]
    models = Evaluator(setup.problem, setup.settings.seed).models(snapshot)
    buffer_names = {name for buffers in snapshot.buffers.values() for name in buffers}
    write_models(setup.problem, models, buffer_names, home, folder)


def _save_weights(write_weights: Callable[[Path], None], folder: Path) -> BaseException | None:
    """Write the final model before the last evaluations, which may be long. Return any error or interrupt."""
    try:
        with deferred() as interrupts:
            add_files(folder, write_weights)
    except Exception as error:
        return error if isinstance(error, TwinclockError) else Unexpected.of(error)
    return KeyboardInterrupt("after the model was saved") if interrupts else None


def _save_last_weights(executed: Executed, folder: Path) -> KeyboardInterrupt | None:
    """Write the last snapshots of a run that has not finished. Return the interrupt that has prevented that, if any."""
    write_weights = partial(write_final_weights, executed.setup, executed.live.last, folder)
    try:
        keep_last_weights(executed.execution, write_weights, folder)
    except KeyboardInterrupt as interrupt:
        return interrupt
    return None


def _add_final_test_(summary: Summary, result: Mapping[str, float] | str) -> list[Caveat]:
    """Replace the test metrics of the last row. If `result` is the text of an error, keep them and return a caveat."""
    if isinstance(result, str):
        sentence = f"eval/* are those of a part of the test set, since the whole fails ({result})"
        return [Caveat("evaluation", sentence, "correct that, and evaluate the saved model")]
    for key, value in select_test_metrics(result).items():
        summary[key] = value
        if not math.isfinite(value):  # as in a row, such a value is left out
            del summary[key]
    return []
