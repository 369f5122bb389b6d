"""Reads a text as numbered words. Each line is a sentence, as in gensim's `LineSentence`."""

import string
from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import count
from typing import NamedTuple

import numpy as np

from harness.errors import UserError

END = -1  # stands for the end of a line
_PUNCTUATION = string.punctuation + "\u00a1\u00ab\u00bb\u00bf\u2013\u2014\u2018\u2019\u201c\u201d\u201e\u2026"
_LONGEST_WORD = 2**20  # in characters


class Words(NamedTuple):
    """A text.

    Args:
        numbers: int32, shape (words,): the index of each word in `vocabulary`, and `END` after each line.
    """

    numbers: np.ndarray
    vocabulary: list[str]


def number_words(pieces: Iterable[str]) -> Words:
    """Split a text at white space. Words are in lower case, and lose the punctuation at their ends.

    >>> words = number_words(["To be, or n", "ot -- to\\nbe!"])
    >>> words.vocabulary, words.numbers.tolist()
    (['to', 'be', 'or', 'not'], [0, 1, 2, 3, 0, -1, 1])

    Raises:
        UserError: if the text has a million characters without white space.
    """
    spellings: dict[str, int] = defaultdict(count().__next__)
    numbers = array("i")
    for part in _end_at_spaces(pieces):
        for index, line in enumerate(part.split("\n")):
            if index:
                numbers.append(END)
            numbers.extend(map(spellings.__getitem__, line.split()))
    plain = [each.strip(_PUNCTUATION).lower() for each in spellings]
    places = {word: place for place, word in enumerate(dict.fromkeys(filter(None, plain)))}
    no_word = END - 1
    renumbered = np.array([*(places.get(word, no_word) for word in plain), END], np.int32)[np.array(numbers)]
    return Words(renumbered[renumbered != no_word], [*places])


def _end_at_spaces(pieces: Iterable[str]) -> Iterator[str]:
    """Yield the same text in pieces that cut no word in two."""
    rest = ""
    for piece in pieces:
        text = rest + piece
        rest = "" if text[-1].isspace() else text.rsplit(maxsplit=1)[-1]
        if len(rest) > _LONGEST_WORD:
            raise UserError(f"problem.path has {len(rest):,} characters without white space: name a text of words")
        yield text[: len(text) - len(rest)]
    yield rest
