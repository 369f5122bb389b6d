"""Explains why a parallel run was slower than its sequential baseline, from the measurements of both.

Each cause has a cost: the factor by which it slows the run down. The workers' time per sample consists of
communication, waiting and work. The work is compared with the same algorithm on one worker, which in turn is compared
with the baseline. `remedies.py` has the command that removes the largest cause.
"""

from collections.abc import Iterator
from math import inf
from typing import NamedTuple

from harness.records.metrics import Summary, retarget
from harness.runner.references import References
from harness.runner.remedies import Kind, command, remedy
from harness.runner.setup import Setup
from harness.terminal.summary import written

NOTABLE = 1.2  # a cause other than the largest is named only if it costs at least this factor
SWAMPED = 0.4  # if other programs take this fraction of the time, the other measurements mean nothing


class Cause(NamedTuple):
    """A reason for a slow run, and the factor by which it slows the run down."""

    cost: float
    kind: Kind
    sentence: str


def explained(setup: Setup, summary: Summary, references: References) -> Summary:
    """Return `speedup/cause` and `speedup/command` for a parallel run that was slower than its baseline."""
    if setup.num_workers == 1 or not references.baseline or not references.alone or not references.alone.rows:
        return {}
    if not references.are_whole:
        return {}
    target = setup.settings.target
    baseline, alone = (retarget(each.summary, each.rows, target) for each in (references.baseline, references.alone))
    if not is_slower(summary, baseline) or not all(each.get("perf/samples_per_s") for each in (summary, alone)):
        return {}
    first, *others = causes(setup, summary, baseline, alone)
    named = [first, *(each for each in others if each.cost >= NOTABLE)]
    found = {"speedup/cause": "; ".join(each.sentence for each in named)}
    reached = "target/time_s" in summary or "target/time_s" not in baseline
    is_faster_alone = is_slower(summary, alone) or summary.get("speedup/self", 1) < 1
    settings = remedy(first.kind, setup, reached, is_faster_alone)
    return found | ({"speedup/command": command(setup, settings)} if settings else {})


def is_slower(run: Summary, other: Summary) -> bool:
    """Return whether a run took longer than another to the target or, if neither reached it, per sample."""
    if other.get("target/time_s"):
        return run.get("target/time_s", run["time/run_s"]) > other["target/time_s"]
    return not run.get("target/time_s") and run.get("perf/samples_per_s", 0) < other.get("perf/samples_per_s", 0)


def causes(setup: Setup, run: Summary, baseline: Summary, alone: Summary) -> list[Cause]:
    """Return the causes of a slow run, the most costly first."""
    found = list(_epochs(setup, run, baseline))
    lost = run.get("perf/disturbed_frac", 0.0)
    disturbance = Cause(_without(lost), "disturbance", f"other programs took {lost:.0%} of a worker's time")
    if lost >= SWAMPED:
        return [disturbance, *found]
    if "oversubscribed" in run["run/tags"] or (setup.hardware.known_settings.cores or inf) < setup.num_workers:
        return [Cause(setup.num_workers, "oversubscription", "the workers took turns on too few cores"), *found]
    comm, idle = run.get("perf/comm_frac", 0.0), run.get("perf/idle_frac", 0.0)
    found.append(Cause(_without(comm), "communication", f"communication took {comm:.0%} of the workers' time"))
    found.append(Cause(_without(idle), "waiting", f"workers spent {idle:.0%} of their time waiting"))
    if data := run.get("perf/data_frac", 0.0):
        found.append(Cause(_without(data), "data", f"workers spent {data:.0%} of their time waiting for data"))
    return sorted([*found, disturbance, *_work(setup, run, baseline, alone)], reverse=True)


def _epochs(setup: Setup, run: Summary, baseline: Summary) -> Iterator[Cause]:
    if needed := baseline.get("stat/epochs_to_target"):
        epochs = run.get("stat/epochs_to_target", run["progress/epoch"])
        took = f"{'' if run['target/reached'] else 'more than '}{epochs:.3g} epochs"
        sentence = f"the target needed {took}, against {needed:.3g} for the baseline"
        if setup.algorithm.known_settings.linear_scaling is False:
            sentence += " (algorithm.linear_scaling=true helps if the model tolerates a larger learning rate)"
        yield Cause(epochs / needed, "epochs", sentence)


def _work(setup: Setup, run: Summary, baseline: Summary, alone: Summary) -> Iterator[Cause]:
    """Yield two causes: the algorithm's overhead on one worker, and contention between workers."""
    own_s, alone_s, baseline_s = (_work_s(each) for each in (run, alone, baseline))
    if min(own_s, alone_s, baseline_s) <= 0:
        return
    slower = f"even one worker computes {written(alone_s / baseline_s, 2)}x as long per sample as the baseline"
    yield Cause(alone_s / baseline_s, "overhead", slower)
    longer = f"a sample took {written(own_s / alone_s, 2)}x as much compute time as with one worker"
    yield Cause(own_s / alone_s, "contention", longer + _why_longer(setup))


def _why_longer(setup: Setup) -> str:
    algorithm = setup.algorithm
    if setup.hardware.known_settings.stragglers or setup.hardware.known_settings.slowdowns:
        return ", with stragglers among the workers"
    if algorithm.needs_shared_memory and algorithm.known_settings.sharing != "replica_per_worker":
        locks = algorithm.known_settings.locking not in ("none", "atomic")
        return ", because workers write to the same cache lines" + (" and compete for locks" if locks else "")
    return ", summed over the workers that split the model" if algorithm.splits_model else ""


def _work_s(run: Summary) -> float:
    """Return the compute seconds per sample, summed over all workers."""
    working = 1 - sum(run.get(f"perf/{name}_frac", 0.0) for name in ("comm", "idle", "data"))
    return run["run/num_workers"] * working * (1 - run.get("perf/disturbed_frac", 0.0)) / run["perf/samples_per_s"]


def _without(fraction: float) -> float:
    """Return the speedup from removing this fraction of a run's time."""
    return 1 / max(1 - fraction, 1e-9)
