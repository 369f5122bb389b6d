"""Reads a text as numbered words. Each line is a sentence, as in gensim's `LineSentence`."""

import string
from array import array
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import count
from pathlib import Path
from typing import NamedTuple
from unicodedata import normalize

import numpy as np

from harness.data_files import text as text_files
from harness.data_files.phases import report_phase
from harness.errors import UserError

END = -1  # stands for the end of a line
_PUNCTUATION = string.punctuation + "\u00a1\u00ab\u00bb\u00bf\u2013\u2014\u2018\u2019\u201c\u201d\u201e\u2026"
_LONGEST_WORD = 2**20  # in characters
_LONG_FILE_BYTES = 2**22  # a smaller file is read in about a second at most, even if it is compressed


class Words(NamedTuple):
    """A text.

    Args:
        numbers: int32, shape (words,): the index of each word in `vocabulary`, and `END` after each line.
    """

    numbers: np.ndarray
    vocabulary: list[str]


def read_words(path: Path) -> Words:
    """Return the words of a text file as they are written, and report the progress."""
    with report_phase(f"reading {path.name}", path.stat().st_size >= _LONG_FILE_BYTES) as report:
        return number_words(text_files.pieces(path, report))


def number_words(pieces: Iterable[str]) -> Words:
    """Split a text at white space. Accents are composed (Unicode's NFC), so that both ways to store one are equal.

    >>> words = number_words(["to be or n", "ot to\\nbe!"])
    >>> words.vocabulary, words.numbers.tolist()
    (['to', 'be', 'or', 'not', 'be!'], [0, 1, 2, 3, 0, -1, 4])

    Raises:
        UserError: if the text has a million characters without white space.
    """
    spellings: dict[str, int] = defaultdict(count().__next__)  # a new spelling gets the next number
    numbers = array("i")
    for part in _end_at_spaces(pieces):
        for index, line in enumerate(part.split("\n")):
            if index:  # a line feed came before this line
                numbers.append(END)
            numbers.extend(map(spellings.__getitem__, line.split()))
    return _respell_words(np.asarray(numbers), [normalize("NFC", spelling) for spelling in spellings])


def simplify_words(text: Words) -> tuple[Words, str]:
    """Put words in lower case, and remove the punctuation at their ends.

    >>> words, changes = simplify_words(number_words(["C, C++ -- and C#"]))
    >>> words.vocabulary, changes
    (['c', 'and'], "5 spellings became 2 words, such as 'c' from 'C,', 'C++', 'C#'")

    Returns:
        the text, and a description of the changes, which is "" if there are none.
    """
    # Some letters have a composed form only in lower case.
    words = [normalize("NFC", spelling.strip(_PUNCTUATION).lower()) for spelling in text.vocabulary]
    simple = _respell_words(text.numbers, words)
    changed = {spelling: word for spelling, word in zip(text.vocabulary, words, strict=True) if spelling != word}
    if not changed:
        return simple, ""
    changes = f"{len(words):,} spellings became {len(simple.vocabulary):,} words"
    if most_merged := Counter(word for word in changed.values() if word).most_common(1):
        example, _ = most_merged[0]  # the word that most of the changed spellings have become
        spellings = [repr(spelling[:30]) for spelling, word in changed.items() if word == example]
        changes += f", such as {example[:30]!r} from {', '.join(spellings[:3])}"
    return simple, changes


def _respell_words(numbers: np.ndarray, spellings: list[str]) -> Words:
    """Return a text with a new spelling for each word. Equal ones become one word, and empty ones are dropped."""
    vocabulary = {word: number for number, word in enumerate(dict.fromkeys(filter(None, spellings)))}
    if len(vocabulary) == len(spellings):  # no word is merged or dropped
        return Words(numbers, spellings)
    dropped = END - 1  # a number that is neither a word nor `END`
    old_to_new = [vocabulary.get(word, dropped) for word in spellings]
    renumbered = np.array([*old_to_new, END], np.int32)[numbers]  # `END` is -1, so it indexes the appended `END`
    return Words(renumbered[renumbered != dropped], list(vocabulary))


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
