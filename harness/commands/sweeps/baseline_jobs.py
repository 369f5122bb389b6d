"""Trains the baselines of a real run in another job of its sweep, and gives the run its speedups.

The baseline's job writes `FILE` into the run's folder. That has the format of `baselines.json`, but another name, since
the run's job may be writing that file on another node. Each of the two jobs first writes its results and then looks for
the other's, so the later one joins them: it checks that they belong together, and gives the run its baselines and its
speedups. The ending of the sweep cannot do that, since it never imports the user's code. It only sends the joined
summary to W&B, and deletes `FILE`.
"""

import math
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from omegaconf import DictConfig

from hardware.real.world.world import World, assume_world, plan_world
from harness.commands.slurm.resources import find_gpus, fit_resources
from harness.commands.sweeps.launchers import plan_launchers_world
from harness.commands.sweeps.log import LOG
from harness.compare.grouping.machines import identify_machine
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import list_shared_versions
from harness.compare.reading.versions import PROBLEM_CODE, number_versions
from harness.errors import UserError
from harness.records.baselines import Reference, add_baselines, read_baselines, write_baselines
from harness.records.index import RunIndex
from harness.records.metrics import Summary
from harness.records.outcome import Outcome
from harness.records.record import BASELINE_JOB_FILE, Record
from harness.records.speedup import ROLES
from harness.records.time_scale import AWAITS_BASELINE
from harness.records.tracking.wandb_baseline import read_info
from harness.runner.advice.summary import advise_on_speedup_
from harness.runner.baselines.comparison import find_baselines, summarize_speedups
from harness.runner.baselines.references import References
from harness.runner.baselines.search import ROUNDING
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.data_turns import take_turn_to_load
from harness.runner.identity import identify_problem
from harness.runner.rates.settling import settle_search_
from harness.runner.rates.tuned_baseline import tune_baseline_once
from harness.runner.run import run_config, train_and_evaluate
from harness.runner.setup import Setup
from harness.settings.invocation import Invocation
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress

FILE = BASELINE_JOB_FILE


def is_waiting(folder: Path) -> bool:
    """Return whether the run in a folder has finished, and has not got its baseline yet."""
    summary = _read_summary(folder)
    return summary.get("run/status") == "finished" and AWAITS_BASELINE in summary


def lacks_baseline(folder: Path) -> bool:
    """Return whether the run in a folder needs a job for its baseline. It need not have begun."""
    if _read_summary(folder).get("run/status") == "finished":
        return is_waiting(folder)
    return not (folder / FILE).exists()


def run_and_join(config: DictConfig) -> Summary:
    """Do a run without its baselines, and join them if their job has ended. Return the summary before the join."""
    trained = []  # receives the run's setup, if the run gets as far as training

    def train(setup: Setup, *arguments: Any) -> Outcome:
        trained.append(setup)
        return train_and_evaluate(setup, *arguments)

    summary = run_config(config, train=train)
    if trained:
        join_baselines(trained[0])
    return summary


def train_baselines(config: DictConfig) -> None:
    """Train the baselines of the current job's run, unless its sweep has them, and join them if the run has finished.

    Raises:
        UserError: if the run is refused, or gets no sequential baseline.
    """
    record = Record(Invocation.current().directory)
    outcome = _read_outcome(record) if is_waiting(record.directory) else None
    with assume_world(_find_runs_world(record if outcome else None)):
        with take_turn_to_load(config):
            setup, _ = check_setup(build_setup(config))
        if setup.settings.baseline == "fresh":  # no baseline outlasts its sweep, and the sweep trains it once
            setup = replace(setup, settings=replace(setup.settings, baseline="auto"))
        setup, _ = settle_search_(config, setup, [], Progress(Terminal()))
        references = find_baselines(setup, Progress(Terminal()), None, tune_baseline_once).find_for_other_job(outcome)
        content = {"command_id": setup.invocation.sweep.command_id, "problem_id": identify_problem(setup)}
        write_baselines(record.directory / FILE, content | {"runs": references.by_role})
        refusal = join_baselines(setup)
    if references.baseline and references.baseline.extent == "none":
        refusal = references.baseline.limit
    if refusal:
        raise UserError(f"{ROLES['baseline']} {refusal}")


def join_baselines(setup: Setup) -> str:
    """Give a run its speedups, if it and its baselines have ended. Return why they do not belong together, or ""."""
    record = Record(setup.invocation.directory)
    content = read_baselines(record.directory / FILE)
    if not content or not is_waiting(record.directory):
        return ""
    baseline, alone = map(content["runs"].get, ROLES)
    references = References(baseline, alone, is_tuned=setup.settings.baseline == "tuned")
    difference = _find_difference(record, references, RunIndex(Path(setup.settings.runs_dir)))
    if content["problem_id"] != record.manifest()["problem_id"]:
        difference = "it had other data than the run"
    if difference:
        baseline = Reference.left_out(difference)
        references = References(baseline, Reference([], {}))
    outcome = _read_outcome(record)
    for key in (AWAITS_BASELINE, "speedup/baseline_limit", "speedup/baseline_extent"):
        outcome.summary.pop(key, None)
    outcome.summary.update(summarize_speedups(outcome, setup, references, content["command_id"]))
    if baseline and baseline.extent == "none":  # a resume tries again
        outcome.summary[AWAITS_BASELINE] = True
    else:
        add_baselines(record, references.by_role)
        advise_on_speedup_(outcome.summary, setup, read_info(record), references)
        with (record.directory / LOG).open("a", encoding="utf-8") as log:
            log.write("note: the baseline's job has finished, and summary.json now has the speedups\n")
    record.finish(outcome.summary, "finished")
    return baseline.limit if difference else ""


def _find_difference(record: Record, references: References, index: RunIndex) -> str:
    """Return why baselines from another job do not suit a run; "" if they do."""
    run = ComparedRun.from_record(record)
    for _, reference in references.list_trained():
        stored = index.get(reference.summary["run/id"])
        if stored is None:
            return "the index of runs has lost it"
        baseline = ComparedRun(stored.directory, stored.manifest(), reference.summary)
        if identify_machine(baseline) != identify_machine(run):
            return "its job had another processor or GPU (hydra.launcher.constraint chooses equal nodes)"
        versions = {list_shared_versions(side.manifest).get(PROBLEM_CODE) for side in number_versions([run, baseline])}
        if len(versions) > 1:
            return "your code was edited between its job and the run's"
        losses = [side.rows[0].get("train/loss", 0.0) for side in (run, baseline)]
        if reference.is_reused and not reference.limit and not math.isclose(*losses, rel_tol=ROUNDING):
            return "the loss of the initial model has changed"
    return ""


def _find_runs_world(finished: Record | None) -> World | None:
    """Return the ranks and the GPUs that a run has had, or else those that the launcher's settings give it."""
    hydra = Invocation.current().hydra
    facts = finished.manifest()["facts"] if finished else {}
    world = plan_launchers_world(hydra)
    if hosts := facts.get("hosts"):
        world = plan_world(sum(len(host["ranks"]) for host in hosts), len(hosts))
    counts = [count for _, count in find_gpus(fit_resources(hydra.launcher)["additional_parameters"]).values()]
    return world and replace(world, planned_gpus=len(facts.get("devices", ())) or max(counts, default=0))


def _read_outcome(record: Record) -> Outcome:
    return Outcome(record.rows(), record.summary(), {}, [], None, probes=record.probes())


def _read_summary(folder: Path) -> Summary:
    with suppress(UserError):  # the run has not begun
        return Record(folder).summary()
    return {}
