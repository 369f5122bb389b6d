"""Finds or runs a run's baselines: the problem's sequential SGD, and the run on one worker.

Both are found in the index of runs, or run first. A run is found if everything that decides its result is equal
(`origin.py`), which includes its machine. With baseline=fresh both are run again. A baseline that would take too long
is measured over a few steps, as is the run on one worker, which gives only a throughput (`size.py`).

A baseline that fails or cannot fit in memory is left out, and the run goes on. An algorithm may make no sense on one
worker, and a fault in the user's model is reported by the run itself.

The two have the roles "baseline" and "alone". For each, `_BaselineSearch` looks among the baselines that a resumed run
has kept (`_find_once`), decides what to run (`_find_for_role`), looks for that in the index, and else runs it
(`_find_or_run`).
"""

import math
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace

from rich.console import Console

from harness.environment.claims import claim
from harness.errors import Diverged, TwinclockError, UserError, require
from harness.records.baselines import Reference, shrink_curve
from harness.records.index import RunIndex
from harness.records.metrics import retarget
from harness.records.mixed_loss import has_same_definition
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.records.speedup import ROLES, Speedup
from harness.records.stream_loss import has_same_samples
from harness.runner.baselines import size
from harness.runner.baselines.kept import KeptBaselines
from harness.runner.baselines.origin import Origin, run_key, was_just_measured
from harness.runner.baselines.references import References
from harness.runner.baselines.setups import (
    FOUND,
    keep_one_worker,
    lengthen_baseline,
    make_baseline,
    make_matching_baseline,
    make_sequential,
)
from harness.runner.baselines.training import is_far_from_limit, lift_limit, measure_baseline
from harness.runner.checks.budget import why_length_matters
from harness.runner.identity import describe_run, is_same_problem
from harness.runner.setup import Setup
from harness.settings.invocation import BASELINE_PART
from harness.target import Target, has_ended_too_soon
from harness.terminal.caveats import is_disturbed
from harness.terminal.numbers import written
from harness.terminal.progress import Progress

ROUNDING = 1e-6  # the relative change of a float32 loss that a different thread count may cause
ASK = "baseline=full trains it to the end"  # the hint in a note on a shortened or missing baseline
DIVERGED = "SGD diverged: lower problem.minibatch_learning_rate"


def find_references(
    setup: Setup,
    index: RunIndex,
    progress: Progress,
    tuned: Setup | None = None,
    kept: KeptBaselines | None = None,
    ended: Outcome | None = None,
) -> References | None:
    """Find or run the baselines of `setup`, as `baseline=auto|fresh|full|tuned|none|<run id>` says.

    Args:
        tuned: the sequential run of `baseline=tuned`.
        kept: the baselines that the run had before a resume. New baselines are added to this object.
        ended: the run's outcome, if its baselines run after it.

    Returns:
        None for `baseline=none`.

    Raises:
        UserError: if there is no such run id, or that run is not comparable.
    """
    choice = setup.settings.baseline
    kept_baselines = kept or KeptBaselines(setup)
    if choice == "none" or setup.algorithm.compared_with == "nothing":
        return None
    if reason := kept_baselines.why_incomparable:
        return References(Reference.left_out(reason), Reference([], {}))
    is_run_id = choice not in (*FOUND, "tuned")
    if is_run_id and kept_baselines.get("baseline") is None:
        kept_baselines.keep("baseline", _load_named_baseline(choice, setup, index))
    return _BaselineSearch(
        setup, index, progress, kept_baselines, ended, is_fresh=choice == "fresh", tuned=tuned
    ).find_both()


def find_stored_references(setup: Setup, index: RunIndex, tuned: Setup | None) -> References:
    """Return the baselines of `setup` that the index has, without training any."""
    quiet = Progress(Console(quiet=True))
    is_fresh = setup.settings.baseline == "fresh"
    search = _BaselineSearch(setup, index, quiet, KeptBaselines(setup), None, is_fresh, tuned, may_train=False)
    return search.find_both()


@dataclass(frozen=True)
class _BaselineSearch:
    """Finds, runs, shortens or leaves out the baselines of one run; see `find_references`.

    Args:
        is_fresh: whether to run baselines again even if the index has them.
        may_train: whether to run the baselines that the index lacks.
    """

    setup: Setup
    index: RunIndex
    progress: Progress
    kept: KeptBaselines
    ended: Outcome | None
    is_fresh: bool
    tuned: Setup | None = None
    may_train: bool = True

    def find_both(self) -> References:
        """Return both references: the sequential baseline, and the run with one worker."""
        baseline = self._find_once("baseline", self.tuned or self._choose_sequential_run())
        alone = self._find_once("alone", keep_one_worker(self.setup))
        return References(baseline, alone)

    def _choose_sequential_run(self) -> Setup:
        """Return the setup of the sequential baseline, which may be the run itself."""
        setup = self.setup
        if setup.algorithm.compared_with == "itself":
            return make_sequential(setup)
        if self.kept.are_lacking and _find_by_name(make_matching_baseline(setup), self.index):
            return make_matching_baseline(setup)
        sequential = make_baseline(setup)
        return sequential if self._is_run_itself(sequential) else size.thin_history(sequential)

    def _is_run_itself(self, baseline: Setup) -> bool:
        """Return whether a baseline would only repeat the run. A run on one worker keeps its own memory policy."""
        local_run = replace(self.setup, hardware=self.setup.hardware.without_interleaving())
        return run_key(baseline) == run_key(local_run)

    def _find_once(self, role: str, baseline: Setup) -> Reference | None:
        """Return the baseline that the run has kept for a role, or else find it and keep it for later resumes."""
        reference = self.kept.get(role)
        if reference is None:
            reference = self._find_for_role(role, baseline)
            if reference is None:
                return None
            reference = shrink_curve(reference)
            self.kept.keep(role, reference)
            if reference.limit:
                self.progress.say(f"note: {ROLES[role]} {reference.limit}")
        target = self.setup.settings.target
        has_reached = bool(reference.rows and retarget(reference.summary, reference.rows, target).get("target/reached"))
        return self.kept.limited(reference, has_reached)

    def _find_for_role(self, role: str, baseline: Setup) -> Reference | None:
        """Find or run the baseline for one of `ROLES`; None if the run is its own baseline."""
        if refusal := _explain_refusal(baseline):
            return Reference.left_out(f"the algorithm refuses it: {refusal}")
        # The ranks that a launcher has started can run only one program.
        needs_all_ranks = baseline.hardware.joins_world and self.setup.num_workers == 1
        if self._is_run_itself(baseline) or needs_all_ranks:
            return None
        if self.kept.are_lacking and (earlier := _find_by_name(baseline, self.index)):
            return earlier

        # The run on one worker gives only a throughput, for which its first steps suffice.
        if role == "alone" and (first_steps := size.keep_first_steps(baseline)):
            short = self._find_or_measure(role, first_steps)
            if short.limit:
                return short
            return short.extrapolate_throughput(baseline.epochs * baseline.problem.num_samples)

        # A sequential baseline is trained again for longer if its time to the target is still undecided.
        reference = self._find_or_measure(role, baseline)
        if role == "baseline" and self._may_lengthen(baseline) and has_ended_too_soon(reference.summary):
            longer = self._find_or_measure(role, lengthen_baseline(baseline))
            return longer if longer.extent == "full" else reference
        return reference

    def _may_lengthen(self, baseline: Setup) -> bool:
        """Return whether a baseline has a default budget, and can be trained again with a larger one."""
        is_default = self.setup.budget_recipe is not None and self.setup.settings.baseline in FOUND
        return is_default and not why_length_matters(baseline) and not self.setup.settings.checkpoint.is_on

    def _find_or_measure(self, role: str, baseline: Setup) -> Reference:
        """Find or run a baseline. If a job beside this one is running it, wait for its record."""
        may_reuse = baseline.tracking.writes_files and not self.is_fresh
        with claim(run_key(lift_limit(baseline) or baseline)) if may_reuse else nullcontext():
            return self._find_or_run(role, baseline)

    def _find_or_run(self, role: str, baseline: Setup) -> Reference:
        """Find a baseline in the index, or run as much of it as there is memory and time for."""
        if recorded := self._find_in_index(baseline):
            return recorded
        if not self.may_train:
            return Reference([], {})
        if self.kept.tries(role) > 1:
            return Reference.left_out(f"a resume trains no baseline again ({ASK})")
        if reason := size.why_no_room(baseline):
            return Reference.without_room(reason)
        self.kept.begin(role)

        # Measure only the first steps of a large model, or if an earlier job has ended during a baseline.
        may_shorten = size.may_be_shortened(self.setup)
        samples = baseline.epochs * baseline.problem.num_samples
        if may_shorten and baseline.problem.is_large and (short := size.shorten_run(baseline)):
            return self._measure_briefly(short, f"the model is large ({ASK})")
        if self.kept.were_cut and (short := size.shorten_run(baseline, size.CUT_FRACTION * samples)):
            return self._measure_briefly(short, "an earlier job ended during a baseline")

        # Otherwise run it. A `PaceWatcher` raises `TooLong` if the baseline turns out to be too slow.
        run_summary = self.ended.summary if self.ended else {}
        expected_samples = min(samples, run_summary.get("progress/sample", samples))
        delays_run = self.setup.invocation.part != BASELINE_PART  # on Slurm, a baseline may be a job of its own
        may_cut = may_shorten and delays_run and size.shorten_run(baseline) is not None
        watch = size.PaceWatcher(expected_samples, run_summary.get("time/run_s", 0.0)) if may_cut else None
        # The problem's learning rate may diverge where the run's own optimizer does not.
        may_diverge = role == "alone" or _has_other_defaults(baseline, self.setup)
        try:
            reference = _run_reference(baseline, self.index, self.progress, may_diverge, watch)
        except size.TooLong as too_long:
            short = size.shorten_run(baseline, too_long.samples_per_s * size.PILOT_S) or baseline
            return self._measure_briefly(short, f"it would take {written(too_long.total_s / 60)} minutes ({ASK})")
        has_diverged = may_diverge and not reference.rows and not reference.limit
        if role == "baseline" and has_diverged:
            return Reference.left_out(DIVERGED)
        return reference

    def _find_in_index(self, baseline: Setup) -> Reference | None:
        """Return a recorded baseline, or None. One with another limit of epochs serves if it ended far below ours."""
        if self.is_fresh:
            return None
        unlimited = lift_limit(baseline)
        unlimited_run = _find_recorded(unlimited, self.index, self.progress) if unlimited else None
        if unlimited_run is not None and is_far_from_limit(unlimited_run.summary, baseline):
            return replace(unlimited_run, setup=baseline)
        return _find_recorded(baseline, self.index, self.progress)

    def _measure_briefly(self, short: Setup, reason: str) -> Reference:
        """Find or run a shortened baseline, and note in its `limit` why it is short."""
        try:
            reference = self._find_in_index(short) or _run_reference(short, self.index, self.progress, False)
        except TwinclockError as error:
            return Reference.left_out(f"{reason}, and its first steps cannot be measured: {error}")
        if not reference.rows:
            return reference
        steps = round(reference.summary["progress/sample"] / short.stride)
        return replace(reference, limit=f"was measured over {steps:,} steps only, since {reason}")


def confirm_references(
    found: References | None,
    outcome: Outcome,
    setup: Setup,
    index: RunIndex,
    progress: Progress,
    kept: KeptBaselines | None = None,
) -> References | None:
    """Return the baselines `found` for a finished run. They are run again if a reused one had another initial loss.

    This catches changes that no file shows, such as changed data on a server. A resumed run gets no new baselines.
    """
    if found is None or outcome.failure is not None or setup.settings.baseline not in ("auto", "full"):
        return found
    baselines = [reference for reference in (found.baseline, found.alone) if reference]
    reused = [reference for reference in baselines if reference.is_reused and not reference.limit]
    initial_loss = outcome.rows[0].get("train/loss", 0.0)
    reused_losses = [reference.rows[0].get("train/loss", 0.0) for reference in reused]
    if all(math.isclose(initial_loss, loss, rel_tol=ROUNDING) for loss in reused_losses):
        return found
    if kept is not None and kept.is_resumed:
        return References(Reference.left_out("the loss of the initial model has changed"), Reference([], {}))
    progress.say("note: the baseline is measured again, since the loss of the initial model has changed")
    emptied = (kept or KeptBaselines(setup)).emptied()
    return _BaselineSearch(setup, index, progress, emptied, ended=None, is_fresh=True).find_both()


def _explain_refusal(baseline: Setup) -> str:
    """Return the error with which a baseline's algorithm refuses to run on one worker; "" if it accepts that."""
    try:
        _ = baseline.preflight
    except TwinclockError as error:
        return str(error)
    except Exception as error:  # a user's `preflight` may divide by the number of other workers
        return f"{type(error).__name__}: {error}"
    return ""


def _has_other_defaults(baseline: Setup, run: Setup) -> bool:
    """Return whether a baseline takes some settings of SGD from the problem's defaults, and not from the run."""
    has_sgd_baseline = run.settings.baseline in FOUND and run.algorithm.compared_with == "sgd"
    return has_sgd_baseline and baseline.algorithm != make_matching_baseline(run).algorithm


def _find_recorded(baseline: Setup, index: RunIndex, progress: Progress) -> Reference | None:
    """Return a baseline from the index; None if it is missing, out of date, damaged or was disturbed."""
    origin = Origin(baseline)
    record = index.find(origin.key)
    if record and (changed := origin.dependencies.changed(record)):
        progress.say(f"note: {record.summary()['run/name']} is measured again, since {changed[0]} may have changed")
        record = None
    reference = _read_if_intact(record, baseline.settings.target) if record else None
    if reference and is_disturbed(reference.summary) and not was_just_measured(reference.summary["run/id"]):
        progress.say(f"note: {reference.summary['run/name']} is measured again, since other programs disturbed it")
        reference = None
    return replace(reference, setup=baseline) if reference else None


def _find_by_name(baseline: Setup, index: RunIndex) -> Reference | None:
    """Return a baseline for a run whose folder lacks it: the last run with the same name, settings and length."""
    info = describe_run(baseline, {}, None)
    for entry in reversed(index.entries()):
        if entry.name == info.name and entry.status == "finished" and (record := index.get(entry.id)):
            with suppress(UserError, KeyError):
                stored = record.manifest()
                is_same = (stored["pair_id"], stored["problem_id"]) == (info.pair_id, info.problem_id)
                is_same = is_same and has_same_definition(baseline.problem, stored)
                is_same = is_same and has_same_samples(baseline.problem, stored)
                if is_same and stored["config"]["settings"]["budget"]["epochs"] == baseline.epochs:
                    return _read_if_intact(record, baseline.settings.target)
    return None


def _read_if_intact(record: Record, target: Target) -> Reference | None:
    """Return a recorded run as a reference, or None if its files were edited and can no longer be compared."""
    try:
        reference = replace(Reference.from_record(record), is_reused=True)
        # Scaling the run's times or comparing it with itself fails if a needed value is missing or damaged.
        scaled = reference.retarget(target).apply_timings([1.0])
        Speedup(scaled, scaled).summarize()
    except ArithmeticError, AttributeError, LookupError, TypeError, ValueError:
        return None
    return reference


def _run_reference(
    setup: Setup, index: RunIndex, progress: Progress, may_diverge: bool, watch: Callable[[int], None] | None = None
) -> Reference:
    """Train a baseline, and leave it out if it fails. With `may_diverge`, a diverged one has no rows and no `limit`."""
    outcome, record = measure_baseline(setup, index, progress, watch)
    if size.is_out_of_memory(outcome.failure):
        return Reference.left_out(f"it seems to have run out of memory ({str(outcome.failure).partition('. ')[0]})")
    # A learning rate tuned for many workers may diverge on one.
    if may_diverge and isinstance(outcome.failure, Diverged):
        return Reference([], outcome.summary)
    if isinstance(outcome.failure, Exception):
        return Reference.left_out(f"it ended with an error ({outcome.failure})")
    if outcome.failure is not None:  # Ctrl-C or `TooLong`
        raise outcome.failure
    reference = Reference.from_outcome(outcome) if record is None else Reference.from_record(record)
    return replace(reference, setup=setup)


def _load_named_baseline(run_id: str, setup: Setup, index: RunIndex) -> Reference:
    """Return the run of `baseline=<run id>`, and refuse it unless it can be compared with this run."""
    record = index.get(run_id)
    if record is None:
        fix = "use baseline=auto, fresh, full, tuned, none or an id of it"
        raise UserError(f"baseline={run_id}: there is no such run in {index.path}; {fix}")
    reference = Reference.from_record(record)
    manifest = reference.manifest
    info = describe_run(setup, {}, None)
    field = f"baseline={run_id}"
    status = reference.summary["run/status"]
    require(status == "finished", field, "must name a run that finished: use baseline=auto", status)
    require(manifest["kind"] == info.kind, field, f"must name a {info.kind} run: use baseline=auto", manifest["kind"])
    is_intact = _read_if_intact(record, setup.settings.target) is not None
    require(is_intact, field, "must name a run whose files nobody has changed: use baseline=auto", run_id)
    rule = "must name a run whose settings never changed: use baseline=auto"
    require(not manifest.get("changes"), field, rule, manifest["name"])
    rule = "must name a run of the same problem, data and seed: use baseline=auto"
    require(is_same_problem(setup, manifest.get("problem_id")), field, rule, manifest["name"])
    rule = "must name a run that evaluates a loss of means and sums as this one does: use baseline=auto"
    require(has_same_definition(setup.problem, manifest), field, rule, manifest["name"])
    rule = "must name a run that measures train/loss on the same samples of the stream: use baseline=auto"
    require(has_same_samples(setup.problem, manifest), field, rule, manifest["name"])
    if changed := Origin(setup).dependencies.changed(record, in_doubt=False):
        raise UserError(f"{field} ran before {changed[0]} changed: run it again, or use baseline=auto")
    return shrink_curve(reference.retarget(setup.settings.target))
