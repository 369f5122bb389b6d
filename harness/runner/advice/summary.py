"""Collects the advice on a run that has ended, as entries of its summary."""

import shlex
from pathlib import Path

from harness.core.user_logs.logged import read_logged
from harness.environment.wandb_calls.receivers import PLACES
from harness.environment.wandb_calls.routing import EARLY
from harness.records import accuracy
from harness.records.manifest import RunInfo
from harness.records.metrics import Summary
from harness.records.outcome import Outcome
from harness.records.record import has_run
from harness.runner.advice.loading import advise_on_loading
from harness.runner.advice.slowdown import explain_slowdown
from harness.runner.advice.tune_command import summarize_tuning
from harness.runner.advice.twin_command import summarize_twin
from harness.runner.baselines.references import References
from harness.runner.baselines.setups import FOUND, make_sequential_baseline
from harness.runner.evaluation.missed_target import blame_decayed_rate, diagnose_baseline
from harness.runner.setup import Setup
from harness.runner.shard_sizes import blame_unequal_shards
from harness.settings.arguments import is_override
from harness.terminal.calls import TWIN, find_changes
from harness.terminal.caveats import Caveat, store_caveats_
from harness.terminal.doubts import CHEAPER_STEP, has_cheaper_step
from harness.terminal.speedup import BATCH_SOURCE, RATE_SOURCE

LOW_EFFICIENCY = 0.7  # a statistical efficiency below this needs an explanation


def add_advice_(outcome: Outcome, setup: Setup, info: RunInfo, references: References | None) -> None:
    """Add to a run's summary how accurate a simulation is, why the run was slow, and which commands to try next."""
    summary = outcome.summary
    if setup.algorithm.compared_with == "sgd" and "train/loss" in summary:
        summary[RATE_SOURCE] = setup.rate_source
        rates = setup.found_rates
        if rates is not None and setup.rate_source == "search" and not rates.is_brief:
            summary[BATCH_SOURCE] = "search" if rates.baseline_batch_size else "user"
    is_timed_as_itself = setup.timed_as is None  # `timed_as` would charge the step times of a larger model
    if info.kind == "simulated" and "perf/time_per_epoch_s" in summary and is_timed_as_itself:
        algorithm, hardware, problem, *_ = info.tags
        sentence = accuracy.sentence(hardware, algorithm, problem, info.num_workers)
        if "measured/is_whole_run" in summary:
            sentence = accuracy.NO_PREDICTION
        if sentence:
            summary["sim/accuracy"] = sentence
    summary.update(summarize_twin(setup))  # the twin of a real run is its simulation
    if "run/twin_command" in summary:  # also store which overrides the twin's command adds to the run's, or drops
        twin_overrides = [word for word in shlex.split(summary["run/twin_command"]) if is_override(word)]
        run_overrides = [word for word in setup.invocation.arguments if is_override(word)]
        summary[TWIN] = find_changes([*run_overrides, *setup.invocation.slurm_overrides], twin_overrides)
    summary.update(advise_on_loading(setup, summary))
    if setup.taken_from is not None and "target/advice" in summary:  # another budget would take another target
        override = " ".join(setup.taken_from.list_overrides())
        summary["target/advice"] += f"; to keep this target, add {override}"
    if outcome.failure is None and setup.invocation.has_directory:
        store_caveats_(summary, [Caveat("unlogged", _warn_about_early_calls(summary, setup.invocation.directory))])
    if references is not None and outcome.failure is None:
        advise_on_speedup_(summary, setup, info, references)


def advise_on_speedup_(summary: Summary, setup: Setup, info: RunInfo, references: References) -> None:
    """Add the advice that needs the baselines to the summary of a finished run."""
    baseline = references.baseline
    if baseline is None or not baseline.limit:  # a `limit` says why a baseline was shortened or left out
        summary.update(summarize_tuning(setup))
    has_baseline_missed_target = "speedup/advice" in summary
    if has_baseline_missed_target and baseline and setup.settings.baseline in FOUND:  # it is neither tuned nor named
        diagnosis = diagnose_baseline(baseline.rows, setup.settings.target)
        decay_advice = blame_decayed_rate(diagnosis, make_sequential_baseline(setup), baseline.rows)
        if decay_advice:
            summary["speedup/advice"] = f"the baseline missed the target, and {decay_advice}"
    is_measured = info.kind == "real" or "measured/step_s" in summary
    if is_measured and baseline and has_cheaper_step(info.config, baseline.summary):
        summary[CHEAPER_STEP] = True  # a worker may be faster per sample than the baseline, which inflates the speedup
    summary.update(explain_slowdown(setup, summary, references))
    store_caveats_(summary, [warn_about_efficiency(setup, summary)])


def warn_about_efficiency(setup: Setup, summary: Summary) -> Caveat | None:
    """Return a warning if a run with unequal shards has a low statistical efficiency."""
    efficiency = summary.get("stat/efficiency_ratio", summary.get("stat/efficiency_at_common_value"))
    blame = blame_unequal_shards(setup) if efficiency is not None and efficiency < LOW_EFFICIENCY else ""
    if not blame or any(blame in summary.get(key, "") for key in ("run/warning", "target/advice")):
        return None
    return Caveat("unfair", f"the statistical efficiency is no fair comparison, since {blame}")


def _warn_about_early_calls(summary: Summary, folder: Path) -> str:
    """Return a warning about the calls of `wandb` before training, which `EARLY` has collected; "" if none is lost."""
    return "; ".join(filter(None, [_describe_lacking_keys(summary, folder), *sorted(EARLY.notices)]))


def _describe_lacking_keys(summary: Summary, folder: Path) -> str:
    """Return a sentence that names the keys from before training that the run lacks; "" if it has them all."""
    if not EARLY.keys or not has_run(folder):
        return ""
    recorded = set(summary)
    for samples in (0, summary.get("progress/sample")):  # the values logged at the start and at the end
        recorded.update(read_logged(folder, samples).values)
    lacking = [key for key in sorted(EARLY.keys) if key not in recorded and f"{key}_mean" not in recorded]
    if not lacking:
        return ""
    return f"W&B has not got {', '.join(lacking)}, since nothing is recorded before training: log values {PLACES}"
