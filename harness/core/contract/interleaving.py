"""Records the timing-dependent decisions of an asynchronous run, so that `replay=<run>` can repeat them.

Timing decides which samples a worker claims next, from which rank a server receives next, and what a worker reads from
the clock. Given these decisions the weights follow from the seed, on any hardware, so that a run of processes can be
repeated in virtual time with the same weights. The order in which workers reach an evaluation point is recorded too,
since it decides whose weights are observed.
"""

import json
from array import array
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, fields
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from harness.errors import UserError

FILE = "interleaving.json"  # the file's name in a run's directory
CHUNK = 65_536  # how many numbers are converted to JSON at a time


@dataclass(frozen=True)
class Interleaving:
    """The decisions of one rank. They are stored in compact arrays, since every update adds some.

    Args:
        claims: the start position of each batch that the rank claimed, in its pool's sample order.
        sources: the sender of each message that the rank received from any source.
        counts: the run's sample count and update count before each of the rank's observations, alternating.
        turns: who took each `turn`: 0 for the worker itself, 1 for its background activity.
        times: the clock readings, in seconds, on which the rank based decisions.
        unrecorded: in a run that cannot be replayed, such as one with checkpoints, the number of decisions of each
            kind. The arrays then stay empty.
    """

    claims: array = field(default_factory=partial(array, "q"))
    sources: array = field(default_factory=partial(array, "i"))
    counts: array = field(default_factory=partial(array, "q"))
    turns: array = field(default_factory=partial(array, "b"))
    times: array = field(default_factory=partial(array, "d"))
    unrecorded: dict[str, int] | None = field(default=None, kw_only=True)

    @property
    def num_claims(self) -> int:
        """The number of batches that the rank has claimed."""
        return len(self.claims) if self.unrecorded is None else self.unrecorded.get("claims", 0)


class Decisions:
    """Records one kind of decision of one rank, or replays it from an earlier run.

    Args:
        kind: a field of `Interleaving`.
        does: the verb for error messages, such as "receives".
        now: the `Interleaving` that records this run's decisions.
        replay: the decisions of the run to repeat, by rank; empty to let timing decide.
    """

    def __init__(self, kind: str, does: str, rank: int, now: Interleaving, replay: Sequence[Interleaving]) -> None:
        self._kind = kind
        self._unrecorded = now.unrecorded
        self._does = does
        self._rank = rank
        self._recorded: array = getattr(now, kind)
        self._replayed: array | None = getattr(replay[rank], kind) if replay else None
        self._taken = 0  # how many of the replayed decisions have been used

    @property
    def exhausted(self) -> bool:
        """Whether all decisions of the replayed run have been taken."""
        return self._replayed is not None and self._taken == len(self._replayed)

    def foreseen(self) -> Any:
        """Return the next decision of the replayed run; None if timing decides.

        Raises:
            UserError: if the replayed run made fewer decisions than this one needs.
        """
        if self._replayed is None:
            return None
        if self.exhausted:
            rule = "more often than in the run to replay: replay a run of the same settings and code"
            raise UserError(f"replay: rank {self._rank} {self._does} {rule}")
        return self._replayed[self._taken]

    def take(self) -> Any:
        """Return the next decision of the replayed run, as `foreseen` does, and move past it."""
        decided = self.foreseen()
        self._taken += 1
        return decided

    def note(self, decided: float) -> None:
        """Record a decision of this run."""
        if self._unrecorded is None:
            self._recorded.append(decided)
        else:
            self._unrecorded[self._kind] = self._unrecorded.get(self._kind, 0) + 1

    def decide[Number: (int, float)](self, by_timing: Number) -> Number:
        """Record and return the replayed decision, or `by_timing` if nothing is replayed."""
        foreseen = self.take()
        decided = by_timing if foreseen is None else foreseen
        self.note(decided)
        return decided


def write(path: Path, interleavings: Sequence[Interleaving]) -> None:
    """Write the decisions of all ranks to a file, as a JSON list with an object of lists for each rank."""
    with path.open("w", encoding="utf-8") as file:
        file.write("[")
        for rank, interleaving in enumerate(interleavings):
            file.write(", {" if rank else "{")
            for index, kind in enumerate(_KINDS):
                file.write(f'{", " if index else ""}"{kind}": [')
                file.writelines(_encode_decisions(kind, getattr(interleaving, kind)))
                file.write("]")
            file.write("}")
        file.write("]\n")


def read(path: Path) -> list[Interleaving]:
    """Read the decisions of all ranks from a file.

    Raises:
        UserError: if the file is missing or damaged, or lacks a kind of decision.
    """
    try:
        ranks = json.loads(path.read_text(encoding="utf-8"))
        if any(set(decisions) != set(_KINDS) for decisions in ranks):
            raise UserError(f"replay={path.parent}: its {path.name} lacks some kinds of decisions: run it again")
        return [Interleaving(*(_decode_decisions(kind, decisions[kind]) for kind in _KINDS)) for decisions in ranks]
    except (OSError, ValueError, TypeError) as error:
        if isinstance(error, UserError):  # the error above is a ValueError too
            raise
        rule = "must name the directory of a run that finished, of an asynchronous algorithm that exchanges messages"
        raise UserError(f"replay={path.parent}: {rule} (no readable {path.name} there)") from error


_KINDS = tuple(declared.name for declared in fields(Interleaving) if not declared.kw_only)
_PAIRED = ("counts",)  # these decisions are written as pairs [samples, updates]


def _encode_decisions(kind: str, values: array) -> Iterator[str]:
    """Yield the items as JSON in chunks: Python objects of all items at once would take many times the memory."""
    for begin in range(0, len(values), CHUNK):
        chunk: list = values[begin : begin + CHUNK].tolist()
        items = list(zip(chunk[::2], chunk[1::2], strict=True)) if kind in _PAIRED else chunk
        yield (", " if begin else "") + json.dumps(items, allow_nan=False)[1:-1]  # without the list's brackets


def _decode_decisions(kind: str, items: Iterable) -> array:
    values: array = getattr(Interleaving(), kind)  # an empty array of this kind's type
    values.extend(chain.from_iterable(items) if kind in _PAIRED else items)
    return values
