"""A reason to doubt the conclusion of a comparison, and the order of such reasons. `caveats.py` finds them all."""

from typing import NamedTuple

# The ranks of doubts, by how far they can move the answer.
WRONG_TIME = 0  # a time is invalid or disturbed
UNFAIR_RATE = 1
POOR_WINNER = 2  # the winner's final loss is far above the best one
MISSED_TARGET = 3
FEW_SEEDS = 4
MINOR = 5


class Doubt(NamedTuple):
    """One reason to doubt a conclusion.

    Args:
        rank: one of the constants above. The end of a sweep prints only the doubt with the lowest.
        label: the word before the doubt in `twinclock compare` and in the report.
        fix: what to do about it, in words; "" if nothing helps.
        command: the command, or the call in Python, that does so; "" if there is none.
    """

    rank: int
    label: str
    sentence: str
    fix: str = ""
    command: str = ""

    @property
    def text(self) -> str:
        """The sentence with its fix and its command.

        >>> Doubt(FEW_SEEDS, "to decide", "ddp is undecided", "run 5 seeds", "twinclock run").text
        'ddp is undecided; run 5 seeds: twinclock run'
        """
        remedy = ": ".join(filter(None, [self.fix, self.command]))
        separator = "; " if ": " in self.sentence + remedy else ": "  # one colon is enough
        return separator.join(filter(None, [self.sentence, remedy]))
