"""Executes one setup and summarizes the result, without baselines or W&B."""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from hardware.base import Execution
from hardware.real.signals import deferred
from harness.core.checkpoints.folder import CheckpointFolder
from harness.core.contract.place import Observation
from harness.core.evaluation.final_weights import write_models
from harness.environment.whole_files import add_files
from harness.errors import Diverged, TwinclockError, Unexpected, WorkerFailed
from harness.kernels.compiling import announced
from harness.records.manifest import RunInfo
from harness.records.metrics import Row, Summary, rates, retarget, summarise
from harness.records.outcome import Outcome
from harness.runner.advice import advised
from harness.runner.attempts import Attempts
from harness.runner.carried import worker_batches
from harness.runner.curves import Curves
from harness.runner.evaluation import Evaluator, Point, averaged, evaluate, joined
from harness.runner.live import Live
from harness.runner.prediction import with_predicted_rates
from harness.runner.replicas import add_exchanges_
from harness.runner.resume_rules import how_to_go_back
from harness.runner.setup import Setup
from harness.runner.stream_check import for_epochs
from harness.runner.timed_as import entries, why_untimed
from harness.runner.warning import warning
from harness.state.weights import delete_weights, file_in
from harness.target import Target
from harness.terminal.progress import Progress

__all__ = ["Outcome", "averaged", "evaluate", "execute", "failed", "missing"]

_TIMED = ("time/", "perf/", "goodput/", "target/time", "target/exchange", "target/advice")


def failed(info: RunInfo, failure: BaseException) -> Outcome:
    """Return the outcome of a run that failed before anything was observed."""
    return Outcome([], info.stamp([]), {}, [], failure)


def execute(
    setup: Setup,
    info: RunInfo,
    label: str,
    progress: Progress,
    curves: Curves | None = None,
    watch: Callable[[int], None] | None = None,
) -> Outcome:
    """Execute a run, and evaluate its snapshots.

    Args:
        label: the text of the progress bar.
        curves: receives new rows during the run.
        watch: a callback for the number of samples processed. It may end the run by raising `KeyboardInterrupt`.
    """
    if refusal := why_untimed(setup):
        return failed(info, refusal)
    program = setup.program(probes=setup.algorithm.compared_with != "nothing")
    problem = setup.problem
    curves = curves or Curves()
    home = curves.folder if setup.settings.weights.save else None
    if home is not None and program.evaluates_on_workers:
        program = replace(program, weights_folder=str(home.absolute()))
    saves = setup.settings.checkpoint.is_on and curves.folder is not None
    attempts = Attempts(setup, CheckpointFolder(curves.folder.absolute()) if saves and curves.folder else None)
    rate = "samples/s (host)" if setup.hardware.clock_kind == "virtual" else "samples/s"
    total = program.budget_samples if program.ending is None else None
    with announced(progress.say), progress.phase(label, total, rate=rate) as show:
        update = show if watch is None else partial(_both, show, watch)
        live = Live(setup, program.budget_samples, curves, progress, update, program.probes)
        execution = attempts.execute(program, live, progress.say)
    execution.observations = live.take(execution.observations)
    is_trained = live.trains and execution.failure is None and not missing(execution.observations, setup.num_workers)
    has_weights = is_trained and setup.settings.weights.save and live.last and not program.evaluates_on_workers
    weights = partial(_write, setup, live.last, home) if has_weights else None
    unsaved = _save(weights, home) if weights and home else None
    if execution.may_hold_locks:
        live.forgo_evaluations()
    unevaluated, cut = live.conclude(execution.observations, label)
    execution.observations = [seen for seen in execution.observations if not seen.is_probe]
    trains = live.trains
    rows = live.rows
    probes = live.probes.rows
    target = setup.settings.target if trains else Target(None)
    add_exchanges_(setup, program, execution, rows, probes)
    summary = summarise(execution, rows, problem.num_samples, setup.num_workers, target, probes)
    if execution.failure is None:
        summary = _over_all_attempts(summary, attempts, problem.num_samples)
    if unevaluated and not summary.get("target/reached"):
        summary = retarget(summary, rows, None)  # the last losses are missing, so the target may have been reached
    if setup.num_servers:
        summary["run/num_servers"] = setup.num_servers
    summary |= {**setup.preflight.metrics, **entries(setup, summary)}
    is_whole = trains and execution.failure is None
    if found := warning(setup, summary, rows, (total or 0) if is_whole else None):
        summary["run/warning"] = found
    if problem.is_fake:
        summary = with_predicted_rates(summary, problem.num_samples) | setup.presumed()
    silence = (_silence(execution) or missing(execution.observations, setup.num_workers)) if trains else None
    diverged = _divergence(live.diverged, problem.num_samples) or _fruitless(setup, summary)
    failure = execution.failure or unsaved or cut or silence or diverged or _without_loss(setup, rows, target)
    failure = failure or _unwritten(home, is_due=trains)
    if isinstance(failure, Diverged):  # the last finite losses would mislead
        summary = {key: value for key, value in summary.items() if not key.startswith(("train/", "eval/"))}
        diverged_at = live.diverged.samples if live.diverged else math.inf
        if attempts.attempt.folder and (way_back := how_to_go_back(setup, attempts.attempt.folder, diverged_at)):
            failure = Diverged(f"{failure}; {way_back}")
        if is_trained and home:
            delete_weights(home)
    if failure is None:
        summary |= _without_other_limits(advised(summary, rows, setup.algorithm), setup)
    if info.mixes_clocks:  # virtual and wall seconds do not add up
        summary = {key: value for key, value in summary.items() if not key.startswith(_TIMED)}
    summary |= info.stamp(execution.tags)
    decided = [] if setup.algorithm.needs_shared_memory else execution.interleavings
    asynchronous = any(each.claims or each.sources or each.times for each in decided)
    interleavings = decided if asynchronous and not attempts.goodput() else []
    if setup.num_workers > 1 and any(batches := worker_batches(attempts.attempt, decided)):
        summary["async/worker_batches"] = [  # the first worker of a replica claims the batches of all its workers
            batches[rank - rank % setup.preflight.replica_size] for rank in range(setup.num_workers)
        ]
    facts = execution.facts
    tags = execution.tags
    timeline = execution.timeline
    rest = unevaluated, None if failure else weights, attempts.was_told_to_stop
    return Outcome(
        rows, summary, facts, tags, failure, timeline, interleavings, *rest, probes=probes, are_weights_saved=bool(home)
    )


def _both(first: Callable[[int], None], second: Callable[[int], None], samples: int) -> None:
    first(samples)
    second(samples)


def _over_all_attempts(summary: Summary, attempts: Attempts, num_samples: int) -> Summary:
    """Return the summary of the last execution with the goodput, time and rates of the whole run."""
    start = attempts.attempt.start
    updates = summary["progress/update"]
    summary = summary | attempts.goodput()
    if attempts.attempt.spent.total_s:
        run_s = attempts.spent.total_s
        summary |= {"time/run_s": run_s} | rates(summary["progress/sample"], updates, run_s, num_samples)
    if start is not None and attempts.attempt.counted is None and (sent_bytes := summary.pop("comm/bytes_total", None)):
        summary["comm/bytes_per_update"] = sent_bytes / max(1, updates - start.updates)
        summary.pop("comm/host_bytes_total", None)
    return summary


def _without_other_limits(advice: Summary, setup: Setup) -> Summary:
    """Return the advice with overrides that lift the run's other limits, which would cut `budget.epochs` short."""
    budget = setup.settings.budget
    others = {"steps": budget.steps, "tokens": budget.tokens, "seconds": budget.seconds}
    lifted = "".join(f"budget.{name}=null " for name, limit in others.items() if limit is not None)
    lifted += "".join(f"{each} " for each in for_epochs(setup))
    return {key: text.replace("budget.epochs=", f"{lifted}budget.epochs=") for key, text in advice.items()}


def _write(setup: Setup, last: Point, home: Path | None, folder: Path) -> None:
    seen = joined(last)[0]
    models = Evaluator(setup.problem, setup.settings.seed).models(seen)
    write_models(setup.problem, models, {name for each in seen.buffers.values() for name in each}, home, folder)


def _save(weights: Callable[[Path], None], folder: Path) -> BaseException | None:
    """Write the final model before the last evaluations, which may be long. Return any error or interrupt."""
    try:
        with deferred() as heard:
            add_files(folder, weights)
    except Exception as error:
        return error if isinstance(error, TwinclockError) else Unexpected.of(error)
    return KeyboardInterrupt("after the model was saved") if heard else None


def _silence(execution: Execution) -> WorkerFailed | None:
    if execution.observations:
        return None
    return WorkerFailed("nothing was observed: `train` must call worker.observe(model, samples) after every update")


def _without_loss(setup: Setup, rows: Sequence[Row], target: Target) -> WorkerFailed | None:
    if target.level is None or any(target.metric in row for row in rows):
        return None
    lacks = f"problem={setup.choices['problem']} has no {target.metric}"
    return WorkerFailed(f"{lacks} to compare with {target.setting}={target.level:g}: return it from `evaluate`")


def missing(observations: Sequence[Observation], num_workers: int) -> WorkerFailed | None:
    """Return an error if the final model of some worker is missing, as when the worker died and no other noticed."""
    # Probes are numbered separately, and a worker that finishes early does not take the last ones.
    snapshots = [seen for seen in observations if not seen.is_probe]
    last = max((seen.milestone for seen in snapshots), default=0)
    there = {seen.member for seen in snapshots if seen.milestone == last}
    gone = sorted({*range(num_workers)} - there)
    if None in there or not gone:
        return None
    cause = f"worker {gone[0]} died before the end, or never called worker.observe"
    return WorkerFailed(f"{cause}, and the result needs every worker's final model")


def _unwritten(home: Path | None, is_due: bool) -> WorkerFailed | None:
    """Return an error if a trained model should be in the run's folder and is not, so that no loss of it is silent."""
    if home is None or not is_due or file_in(home).exists():
        return None
    fix = "every worker must call worker.observe after each update; weights.save=false runs without saving"
    return WorkerFailed(f"the final model was not saved in {home}, since the workers did not report it: {fix}")


def _divergence(found: Observation | None, num_samples: int) -> Diverged | None:
    if found is None:
        return None
    epoch = found.samples / num_samples
    return Diverged(f"the loss is nan or infinite after {epoch:.3g} epochs: lower algorithm.learning_rate")


def _fruitless(setup: Setup, summary: Summary) -> Diverged | None:
    """Return an error if every trial of a search diverged."""
    trials = summary.get("search/trials", 0)
    if not trials or trials > summary["search/diverged"]:
        return None
    ways = ", or ".join(setup.algorithm.suggest_steadier_settings())
    return Diverged(f"all {trials} trials of the search diverged: try {ways}")
