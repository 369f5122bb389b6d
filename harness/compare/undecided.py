"""Finds the runs that stopped before the leader reached the target. They have not lost: a longer run has to decide."""

from collections.abc import Sequence
from dataclasses import dataclass
from decimal import ROUND_CEILING, Context

from harness.compare.labels import extent, settings
from harness.compare.ranking import TARGET, Line
from harness.compare.repeating import command
from harness.compare.runs import Run

MARGIN = 1.2  # the budget of the deciding run over the leader's time, since real times vary


@dataclass(frozen=True)
class Undecided:
    """A cell that may be faster than the leader.

    Args:
        stopped_s: the length of its shortest run that stopped too early.
    """

    line: Line
    leader: Line
    stopped_s: float

    @property
    def settings(self) -> list[str]:
        """The settings with which its runs last until the target, or longer than any of the leader's."""
        longest_s = max(*self.leader.cell.values(TARGET), *self.line.cell.values(TARGET), self.stopped_s)
        budget_s = float(Context(2, ROUND_CEILING).create_decimal(f"{MARGIN * longest_s:.6g}"))
        run = self.line.cell.runs[0]
        budget = run.manifest["config"].get("budget", {})
        found = [f"budget.{limit}=null" for limit in ("steps", "tokens") if budget.get(limit) is not None]
        if run.is_retargeted:
            target = run.manifest["config"]["target"]
            found += [f"target.{key}={target[key]}" for key in ("metric", "value", "mode")]
        return [*found, f"budget.seconds={budget_s:g}", "budget.until_target=true"]

    @property
    def command(self) -> str:
        """The command that repeats all its seeds with these settings; "" if its own command was not recorded."""
        return command(self.line.cell, self.settings)


def undecided(lines: Sequence[Line]) -> list[Undecided]:
    """Return the cells that may yet beat the fastest of some lines on one clock, in the order of their ranks.

    A run that diverged has lost. A short run does not count if the same training also ran with a budget that decides.
    """
    leader, *others = sorted(lines, key=lambda line: line.rank) or [None]
    if leader is None or leader.key != TARGET or leader.time is None:
        return []
    leader_s, runs = leader.time.value, [run for line in lines for run in line.cell.runs]
    if not (short := {run.directory for run in runs if _is_short(run, leader_s)}):
        return []
    decided = {_training(run) for run in runs if run.directory not in short}
    found = []
    for line in filter(None, others):
        if open_runs := [run for run in line.cell.runs if run.directory in short and _training(run) not in decided]:
            found.append(Undecided(line, leader, min(run.summary["time/run_s"] for run in open_runs)))
    return found


def _is_short(run: Run, leader_s: float) -> bool:
    has_missed = run.status == "finished" and TARGET not in run.summary
    return has_missed and run.summary.get("time/run_s", leader_s) < leader_s


def _training(run: Run) -> tuple:
    """Return what identifies a run, except for its budget."""
    budget = extent(run.manifest["config"])
    own = settings(run.manifest, "algorithm") | settings(run.manifest, "hardware")
    return run.pair_id, run.manifest["tags"][1], frozenset(each for each in own.items() if each[0] not in budget)
