"""What the ranks of a script have recorded from one start to their end. A restart begins another attempt."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate, zip_longest
from typing import NamedTuple

from hardware.base import Execution
from hardware.periods import Sent


class Logged(NamedTuple):
    """The numbers of one call of `wandb.log`, with its time and the number of steps that had ended before it."""

    time_s: float
    step: int
    values: dict[str, float]


@dataclass
class ScriptAttempt(Execution):
    """The outcome of one attempt. Its times count from its own start.

    `workers` covers the time from the end of the first step to the end of the last one, since the first step also
    imports, builds and warms up. With fewer than two steps it covers the whole attempt.

    Args:
        start_s: when it started, on the run's clock.
        end_s: when its last rank ended, or when it failed.
        steps_s: when the last rank ended each step.
        sent: what each rank has sent in each step; empty if that is not known.
        logged: what the first rank that uses W&B has logged.
        notes: sentences about what was not done as on a real machine.
        num_spawned: the number of ranks if the script has started them itself, else 0.
        earlier: if this is the last spawn of a script, the attempts of the spawns before it; see `with_spawns`.
    """

    start_s: float = 0.0
    end_s: float = 0.0
    steps_s: list[float] = field(default_factory=list)
    sent: list[list[Sent]] = field(default_factory=list)
    logged: list[Logged] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    num_spawned: int = 0
    earlier: list[ScriptAttempt] = field(default_factory=list)


def with_spawns(parent: ScriptAttempt, spawns: Sequence[ScriptAttempt]) -> ScriptAttempt:
    """Return the attempt of a script that may have started ranks itself.

    A spawn is a set of ranks that the script, their parent, starts together. The result is the last spawn, with the
    parent's failure. Spawns follow each other on the run's clock, and the parent's own time and steps are left out.
    """
    if not spawns:
        return parent
    starts_s = accumulate((spawn.end_s for spawn in spawns), initial=parent.start_s)  # `end_s` is a spawn's duration
    *earlier, last = [replace(spawn, start_s=start_s) for spawn, start_s in zip(spawns, starts_s, strict=False)]
    notes = [note for attempt in (parent, *spawns) for note in attempt.notes]
    if parent.steps_s:
        num_steps = len(parent.steps_s)
        notes.append(f"the record has the steps of the spawned ranks, and not the {num_steps} of their parent")
    if parent.failure is None and last.failure is not None:
        notes.append(f"the script went on after its last spawn had failed: {last.failure}")
    # If only the parent has logged to W&B, its values count as logged at the end of the last spawn.
    logged = last.logged or [Logged(last.end_s, len(last.steps_s), call.values) for call in parent.logged]
    return replace(last, failure=parent.failure, notes=list(dict.fromkeys(notes)), logged=logged, earlier=earlier)


def last_of_all(steps_s: Sequence[Sequence[float]]) -> list[float]:
    """Return when the last rank ended each step, from the ends of each rank's steps.

    >>> last_of_all([[1.0, 2.0, 3.0], [1.5, 3.5], []])
    [1.5, 3.5, 3.5]
    """
    latest_s = map(max, zip_longest(*steps_s, fillvalue=0.0))  # for each step, over the ranks that took it
    return list(accumulate(latest_s, max))  # a running maximum, since a slow rank may have taken fewer steps


def measured(steps_s: Sequence[float], end_s: float) -> tuple[float, float]:
    """Return the begin and the end of the time that `ScriptAttempt.workers` covers."""
    return (steps_s[0], steps_s[-1]) if len(steps_s) > 1 else (0.0, end_s)
