"""Finds the runs that stopped before the leader reached the target. They have not lost: a longer run has to decide.

The deciding command repeats all seeds until they reach the target. Its budget is 1.2 times the longest time to the
target of any seed, of the leader or of the stopped cell. A run that must know its length, as with a cosine schedule,
gets that budget in epochs. A run that blew up or was given up has lost.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from decimal import ROUND_CEILING, Context

from harness.compare.ranking.best_baseline import is_its_own_measure
from harness.compare.ranking.lines import EPOCH, TARGET, RankedLine
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import depends_on_length, training
from harness.compare.verdict.durations import read_durations_s
from harness.compare.verdict.repeating import command, list_target_overrides
from harness.target import GIVEN_UP
from harness.terminal.speedup import RATE_SOURCE

MARGIN = 1.2  # the deciding run's budget as a multiple of the leader's time, since real times vary
LIMITS = ("epochs", "steps", "tokens", "rounds", "seconds")  # a run ends at the first of these limits that it reaches


@dataclass(frozen=True)
class Undecided:
    """A cell (`line`) that stopped too early to show whether it is faster than the `leader`.

    Args:
        stopped_s: the length of the cell's shortest run that stopped too early.
    """

    line: RankedLine
    leader: RankedLine
    stopped_s: float

    @property
    def budget_s(self) -> float:
        """The time on the cell's clock after which it has lost."""
        return MARGIN * max(*self.leader.cell.values(TARGET), *self.line.cell.values(TARGET), self.stopped_s)

    @property
    def wait_s(self) -> float:
        """The wall time of the longer runs, if they use their whole budget; 0 if it is unknown."""
        took_s = sum(read_durations_s(self.line.cell.runs).values())  # the whole jobs, with their baselines
        training_s = sum(self.line.cell.values("time/wall_s"))  # only this part grows with the budget
        return took_s + training_s * (self.budget_s / self.stopped_s - 1) if self.stopped_s else 0.0

    @property
    def settings(self) -> list[str]:
        """The settings with which the cell's runs last until the target, or longer than any run of the leader."""
        cell = self.line.cell
        if can_end_early(cell.first_run):
            budget = {"seconds": _round_up(self.budget_s), "until_target": "true"}
        else:
            budget = {"epochs": _round_up(self.budget_s / min(cell.values(EPOCH)))}  # `EPOCH` is the time per epoch
        settings = list_target_overrides(cell.first_run)
        settings += lift_limits(cell.first_run, kept=budget)  # other limits could end the run too early again
        for name, value in budget.items():
            settings.append(f"budget.{name}={value}")
        return settings

    @property
    def command(self) -> str:
        """The command that repeats all seeds of the cell with `settings`; "" if its command was not recorded."""
        return command(self.line.cell, self.settings)


def lift_limits(run: ComparedRun, kept: Collection[str] = ()) -> list[str]:
    """Return the overrides that remove the limits of a run's budget, except those named in `kept`."""
    budget = run.config.get("budget", {})
    return [f"budget.{name}=null" for name in LIMITS if name not in kept and budget.get(name) is not None]


def undecided(lines: Sequence[RankedLine]) -> list[Undecided]:
    """Return the cells that may yet beat the fastest of some lines on one clock, in the order of their ranks.

    A short run does not count if the same training also ran with a budget that is long enough to decide.
    """
    if not lines:
        return []
    leader, *others = sorted(lines, key=lambda line: line.rank)
    if leader.key != TARGET or leader.time is None or leader.failed_share == 1:
        return []
    leader_s = leader.time.value
    runs: list[ComparedRun] = []
    for line in lines:
        runs += line.cell.runs
    short_folders = {run.directory for run in runs if has_stopped_before(run, leader_s)}
    if not short_folders:
        return []
    decided_trainings = {_identify_training(run) for run in runs if run.directory not in short_folders}
    races = []
    for line in others:
        if line.cell.has_blown_up or line.is_invalid:
            continue
        stopped_s = []
        for run in line.cell.runs:
            if run.directory in short_folders and _identify_training(run) not in decided_trainings:
                stopped_s.append(run.summary["time/run_s"])
        if stopped_s:
            races.append(Undecided(line, leader, min(stopped_s)))
    return races


def has_stopped_before(run: ComparedRun, leader_s: float) -> bool:
    """Return whether a run that might still have reached the target ended before the leader's time."""
    has_missed = TARGET not in run.summary and GIVEN_UP not in run.summary and not run.has_blown_up
    return has_missed and run.summary.get("time/run_s", leader_s) < leader_s


def _identify_training(run: ComparedRun) -> tuple:
    """Return a key that runs share if they train alike on one machine, and differ at most in budget and evaluation."""
    if run.summary.get(RATE_SOURCE) == "search":  # a search with another budget may find another rate
        config = {**run.config, "algorithm": run.config["algorithm"] | {"learning_rate": None}}
        run = run.changed(manifest={**run.manifest, "config": config})
    return run.settings_id, run.machine, training(run.manifest)


def can_end_early(run: ComparedRun) -> bool:
    """Return whether a run can take a budget that ends at the target. runner/checks/budget.py refuses that for some."""
    if EPOCH not in run.summary:  # without a time per epoch, the alternative of a budget in epochs is unknown
        return True
    config = run.config
    plans_by_budget = depends_on_length(config) or is_its_own_measure(run)  # a cosine schedule, a search, an ensemble
    if plans_by_budget or config.get("target", {}).get("resolution", "default") is None:
        return False
    is_permuted = config.get("data", {}).get("order") == "permuted"  # workers wait for each other between epochs
    return not is_permuted and not config.get("hardware", {}).get("deaths")  # a dead rank cannot agree on a last step


def _round_up(number: float) -> str:
    """Format a number, rounded up to two significant digits."""
    six_digits = f"{number:.6g}"  # so that a rounding error of floats does not round the number up
    rounded = Context(prec=2, rounding=ROUND_CEILING).create_decimal(six_digits)
    return f"{float(rounded):g}"
