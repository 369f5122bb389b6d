"""Turns a text into the samples of skip-gram, as word2vec does (Mikolov et al., NIPS 2013, sections 2.2, 2.3)."""

from typing import NamedTuple

import numpy as np

from harness.data_files.words import END, Words
from harness.environment.limits import free_bytes
from harness.errors import UserError

_POWER = 0.75  # negatives are drawn in proportion to this power of their counts
_TABLE = 2**22  # the fewest entries of the table from which negatives are drawn
_AT_ONCE = 2**16  # the samples whose negatives are drawn together
_MOST_SAMPLES = 2**28
_WORKING_BYTES = (
    48  # for each sample, besides its rows: its two words, and its place in the kernel and in a permutation
)


class Pairs(NamedTuple):
    """The samples of a text, in its order. `rows` and `contexts` are as `SkipGramKernel` takes them."""

    rows: np.ndarray
    contexts: np.ndarray


def drop_rare_words(text: Words, min_count: int) -> Words:
    """Return a text without the words that occur less often. Its vocabulary begins with the most frequent word."""
    counts = np.bincount(text.numbers[text.numbers != END], minlength=len(text.vocabulary))
    kept = np.argsort(-counts, kind="stable")[: np.count_nonzero(counts >= min_count)]
    rare = END - 1
    places = np.full(len(counts) + 1, rare, np.int32)
    places[kept] = np.arange(len(kept))
    places[END] = END
    numbers = places[text.numbers]
    return Words(numbers[numbers != rare], [text.vocabulary[each] for each in kept])


def draw_pairs(text: Words, window: int, negatives: int, subsample: float, seed: int) -> Pairs:
    """Return each word with each of its neighbours, and with negatives that differ from each other and from it.

    Raises:
        UserError: if the samples would not fit into memory.
    """
    random = np.random.default_rng(seed)
    counts = np.bincount(text.numbers[text.numbers != END])
    numbers = _thin_frequent_words(text.numbers, counts, subsample, random)
    before, after = _count_neighbours(numbers, window, random)
    sizes = before + after
    _check_room(int(sizes.sum()), negatives)
    centres = np.repeat(np.arange(len(numbers)), sizes)
    offsets = np.arange(len(centres)) - (sizes.cumsum() - after)[centres]  # from -before to after - 1
    neighbours = numbers[centres + offsets + (offsets >= 0)]
    table = _tabulate_negatives(counts)
    rows = np.empty((len(centres), 2 + negatives), np.int32)
    rows[:, 0] = numbers[centres]
    contexts = np.empty(len(centres), np.uint8)
    for start in range(0, len(centres), _AT_ONCE):
        part = slice(start, start + _AT_ONCE)
        others = _add_negatives(neighbours[part], negatives, table, random)
        rows[part, 1:] = len(counts) + others
        contexts[part] = (others == neighbours[part, None]).argmax(1)
    return Pairs(rows, contexts)


def _thin_frequent_words(
    numbers: np.ndarray, counts: np.ndarray, subsample: float, random: np.random.Generator
) -> np.ndarray:
    """Drop occurrences of frequent words at random, by the formula of word2vec's and gensim's code."""
    if not subsample:
        return numbers
    rarity = subsample * counts.sum() / counts
    chances = np.append(np.sqrt(rarity) + rarity, 1.0)  # the last is that of `END`
    return numbers[random.random(len(numbers)) < chances[numbers]]


def _count_neighbours(numbers: np.ndarray, window: int, random: np.random.Generator) -> tuple[np.ndarray, np.ndarray]:
    """Return how many words before and after each word are its context. Each word draws a window of its own."""
    places = np.arange(len(numbers))
    ends = np.concatenate([[-1], np.flatnonzero(numbers == END), [len(numbers)]])
    sentences = np.cumsum(numbers == END)
    reach = np.where(numbers == END, 0, random.integers(1, window + 1, len(numbers)))
    before = np.clip(places - ends[sentences] - 1, 0, reach)
    return before, np.clip(ends[sentences + 1] - places - 1, 0, reach)


def _check_room(num_samples: int, negatives: int) -> None:
    needed = num_samples * (4 * (2 + negatives) + _WORKING_BYTES)
    if num_samples > _MOST_SAMPLES or needed > free_bytes():
        limit = f"the limits are {_MOST_SAMPLES:,} pairs and the {free_bytes() / 1e9:.3g} GB that are free"
        fix = "take a shorter text, or lower problem.window or problem.subsample"
        raise UserError(f"the text has {num_samples:,} pairs of words, or {needed / 1e9:.3g} GB, and {limit}: {fix}")


def _tabulate_negatives(counts: np.ndarray) -> np.ndarray:
    weights = counts**_POWER
    entries = np.ceil(max(_TABLE, 32 * len(counts)) * weights / weights.sum()).astype(np.int64)
    return np.repeat(np.arange(len(counts), dtype=np.int32), entries)


def _add_negatives(words: np.ndarray, negatives: int, table: np.ndarray, random: np.random.Generator) -> np.ndarray:
    """Return each word with negatives, in ascending order, shape (words, 1 + negatives). Repeats are drawn again."""
    others = np.column_stack([words, table[random.integers(len(table), size=(len(words), negatives))]])
    others.sort(axis=1)
    while len(repeats := np.argwhere(others[:, 1:] == others[:, :-1])):
        others[repeats[:, 0], repeats[:, 1]] = table[random.integers(len(table), size=len(repeats))]
        others[repeats[:, 0]] = np.sort(others[repeats[:, 0]], axis=1)
    return others
