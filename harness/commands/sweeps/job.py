"""Runs one job of a sweep. Its output goes to a log in its own folder; the console gets its progress and its end."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from functools import partial
from operator import call
from pathlib import Path
from typing import Any

from omegaconf import DictConfig
from rich.console import Console

from harness.commands.sweeps import journal
from harness.commands.sweeps.job_progress import JobRelay
from harness.commands.sweeps.journal import EndedJob, Status
from harness.commands.sweeps.launchers import CLAIMS, is_slurm
from harness.commands.sweeps.lines import print_job
from harness.commands.sweeps.log import LOG, keep_output, redirect_output
from harness.commands.sweeps.objective import DEFAULT, get_worst_objective, read_objective
from harness.commands.sweeps.tape_folder import begin_job
from harness.compare.grouping.quantities import step_samples
from harness.environment.claims import are_claims_shared, share_claims_in
from harness.environment.hidden import scrubbed
from harness.environment.screen import is_screen
from harness.environment.user_signals import as_sigterm
from harness.records.metrics import Summary
from harness.records.time_scale import find_median_factor
from harness.runner.run import run_config
from harness.settings.from_environment import unless_read
from harness.settings.invocation import RUN_PART, Invocation
from harness.settings.mistakes import MISTAKES, say, sentence
from harness.settings.varied import label, parsed
from harness.target import BLEW_UP, Target, is_rough
from harness.terminal.summary import seconds, written
lazy from harness.commands.sweeps.baseline_jobs import run_and_join  # only jobs on Slurm need it
lazy from harness.commands.sweeps.taped_job import TapedJob  # other jobs need no tapes


def run_job(config: DictConfig, key: str, raises: bool = False, as_rank: Callable[[Callable], float] = call) -> float:
    """Run a job, and return the value of `key` in its summary. If the job fails, return the worst possible value.

    Args:
        raises: whether a failure is raised instead, which ends the sweep.
        as_rank: calls the function that runs the job, in a launcher's job that may have several tasks (see ranks.py).
    """
    if is_local(Invocation.current().hydra):
        return _run_job(config, key, raises)
    with as_sigterm(), share_claims_of_sweep():
        return as_rank(partial(_run_job, config, key, raises))


def share_claims_of_sweep() -> AbstractContextManager[None]:
    """Return a context in which a launcher's jobs claim shared work through a file, as the sweep's own pool does."""
    sweep = Invocation.current().sweep
    if sweep is None or are_claims_shared():
        return nullcontext()
    return share_claims_in(Path(sweep.directory, CLAIMS + sweep.command_id))


def _run_job(config: DictConfig, key: str, raises: bool) -> float:
    start_s = time.monotonic()
    directory = Invocation.current().directory
    try:
        with _connect_to_sweep() as (screen, relay), redirect_output(directory / LOG), _log_failure():
            summary, trained_by = _run_or_reuse(config, screen, relay)
            value = read_objective(summary, key)
    except KeyboardInterrupt:
        _record_end("interrupted", start_s, directory, "")
        raise
    except MISTAKES as error:
        _record_end("failed", start_s, directory, scrubbed(sentence(error)))
        if raises:
            raise
        return get_worst_objective()
    origin = "" if trained_by is None else f" (trained by job {trained_by})"
    _record_end("finished", start_s, directory, _describe_result(summary, key) + origin, value)
    return value


def _run_or_reuse(config: DictConfig, screen: Console | None, relay: JobRelay | None) -> tuple[Summary, int | None]:
    """Return a job's summary, and the number of the job whose training it has reused; None if it has trained itself."""
    number = _get_number(Invocation.current().hydra)
    if Invocation.current().part == RUN_PART:  # another job trains this run's baselines
        return run_and_join(config), None
    waiting = begin_job(number)  # None unless this job shares its training with others
    if waiting is None:
        return run_config(config, screen, relay=relay), None
    job = TapedJob(number, waiting)
    summary = run_config(config, screen, train=job.train, relay=relay)
    return summary, job.trained_by


def _get_number(hydra: Any) -> int:
    report = hydra.callbacks.report
    return hydra.job.num if report.get("number") is None else report.number


def _get_label(hydra: Any) -> str:
    return label(parsed(unless_read(hydra.overrides.task)), hydra.callbacks.report.varies)


@contextmanager
def _connect_to_sweep() -> Iterator[tuple[Console | None, JobRelay | None]]:
    """Yield the sweep's terminal if the job runs in the sweep's process, and a relay unless it runs on Slurm."""
    hydra = Invocation.current().hydra
    report = Invocation.current().sweep
    with keep_output() if is_local(hydra) else nullcontext() as console:
        screen = console if console is not None and is_screen(console.file) else None
        if report is None or is_slurm(hydra):
            yield screen, None
            return
        with closing(JobRelay(report, _get_number(hydra), _get_label(hydra), console)) as relay:
            yield screen, relay


@contextmanager
def _log_failure() -> Iterator[None]:
    try:
        yield
    except MISTAKES as error:
        say(sentence(error), getattr(error, "details", ""))
        raise


def _record_end(status: Status, start_s: float, directory: Path, result: str, objective: float | None = None) -> None:
    hydra = Invocation.current().hydra
    report = hydra.callbacks.report
    number = _get_number(hydra)
    varies = _get_label(hydra)
    folder = os.path.relpath(directory, report.directory)
    job_id = str(hydra.job.id) if is_slurm(hydra) else ""
    ended = EndedJob(number, varies, folder, status, time.monotonic() - start_s, result, job_id, objective=objective)
    journal.add(Path(report.directory), ended)
    if is_local(hydra) and status != "interrupted":  # the command line reports interrupts
        print_job(Path(report.directory), ended, report.width)


def is_local(hydra: Any) -> bool:
    """Return whether jobs run one after the other in the process of the sweep."""
    return str(hydra.launcher._target_).endswith(".BasicLauncher") and not are_claims_shared()


def _describe_result(summary: Summary, key: str) -> str:
    """Return the result of a run in a few words.

    >>> _describe_result({"target/reached": True, "target/time_s": 0.0123, "time/clock": "virtual"}, "target/time_s")
    'target after 12.3 virtual ms'
    >>> _describe_result({"target/reached": True, "target/time_s": 0.9, "time/timings_s": [9, 6, 5]}, "target/time_s")
    'target after 600 ms'
    >>> _describe_result({"target/reached": False, "target/value": 0.4, "train/loss": 0.98}, "target/time_s")
    'train/loss 0.98, target 0.4 missed'
    >>> _describe_result({"target/value": 0.9, "target/metric": "eval/accuracy", "eval/accuracy": 0.8}, "target/time_s")
    'eval/accuracy 0.8, target 0.9 missed'
    >>> _describe_result({BLEW_UP: True, "target/value": 0.4, "train/loss": 22.5}, "target/time_s")
    'blew up, to train/loss 22.5'
    """
    if key != DEFAULT and key in summary:
        return f"{key} {summary[key]:.4g}"
    if summary.get(BLEW_UP):
        return f"blew up, to train/loss {summary['train/loss']:.4g}"
    if summary.get("target/reached") and not summary.get("target/lost"):
        time_s = summary["target/time_s"] * find_median_factor(summary)  # the time that the job's row has
        return f"target after {'about ' if is_rough(summary) else ''}{seconds(time_s, summary)}"
    if (metric := Target.of(summary).metric) in summary:
        verdict = "not held" if summary.get("target/lost") else "missed"
        missed = f", target {summary['target/value']:.4g} {verdict}" if "target/value" in summary else ""
        return f"{metric} {summary[metric]:.4g}{missed}"
    if "predicted/step_s" not in summary:
        return ""
    step_s = summary["predicted/step_s"]
    samples = step_samples(summary)
    return f"{seconds(step_s, summary)} a step" + (f", {written(samples / step_s)} samples/s" if samples else "")
