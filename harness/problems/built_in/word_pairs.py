"""Turns a text into the samples of skip-gram, as word2vec does (Mikolov et al., NIPS 2013, sections 2.2, 2.3)."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from harness.data_files.phases import report_phase
from harness.data_files.words import END, Words
from harness.environment.limits import free_bytes
from harness.errors import UserError
from harness.kernels.packed_skip_gram import GROUP

_POWER = 0.75  # negatives are drawn in proportion to this power of their counts
_TABLE = 2**22  # the fewest entries of the table from which negatives are drawn
_AT_ONCE = 2**16  # the number of samples or words that are processed together
_MOST_SAMPLES = 2**28
_MOST_LISTED = 2**24  # beyond this many samples, `PackedArrays` are used; this many rows take 0.6 GB at five negatives
_MANY_SAMPLES = 2**23  # progress is shown from this number on; fewer samples are drawn in about a second
_ORDER_BYTES = 8  # for each sample: its index in the shuffled orders of two epochs
_WORD_BYTES = 40  # for each word, at the peak of generating a text or of drawing its windows


class Pairs(NamedTuple):
    """The samples of a text, in its order, as `ListedPairs` takes them."""

    rows: np.ndarray
    contexts: np.ndarray


class PackedArrays(NamedTuple):
    """The samples of a long text, in its order, as `PackedPairs` takes them."""

    words: np.ndarray
    starts: np.ndarray
    offsets: np.ndarray
    pool: np.ndarray


class _Windows(NamedTuple):
    """The words of a text that have neighbours.

    Args:
        before: how many of each word's neighbours precede it.
        bounds: shape (words + 1,): word i has the samples bounds[i] .. bounds[i + 1] - 1.
    """

    words: np.ndarray
    before: np.ndarray
    bounds: np.ndarray

    @property
    def num_samples(self) -> int:
        """The number of pairs of a word and a neighbour."""
        return int(self.bounds[-1])

    def locate_pairs(self, report: Callable[[float], None]) -> Iterator[tuple[slice, np.ndarray, np.ndarray]]:
        """Yield consecutive ranges of samples, with the positions of their words and of their context words."""
        for start in range(0, self.num_samples, _AT_ONCE):
            stop = min(start + _AT_ONCE, self.num_samples)
            first, last = np.searchsorted(self.bounds, [start, stop - 1], side="right") - 1  # the words of this range
            sizes = np.diff(self.bounds[first : last + 2].clip(start, stop))  # each word's samples within the range
            centres = np.repeat(np.arange(first, last + 1), sizes)
            offsets = np.arange(start, stop) - self.bounds[centres] - self.before[centres]  # -before .. after - 1
            yield slice(start, stop), centres, centres + offsets + (offsets >= 0)  # the last term skips the word itself
            report(stop / self.num_samples)


def drop_rare_words(text: Words, min_count: int) -> Words:
    """Return a text without the words that occur less often. Its vocabulary begins with the most frequent word."""
    counts = np.bincount(text.numbers[text.numbers != END], minlength=len(text.vocabulary))
    frequent = np.argsort(-counts, kind="stable")[: np.count_nonzero(counts >= min_count)]
    rare = END - 1  # a mark that is neither a word's number nor the end of a line
    new_numbers = np.full(len(counts) + 1, rare, np.int32)  # by old number; `END` is -1, and so has the last entry
    new_numbers[frequent] = np.arange(len(frequent))
    new_numbers[END] = END
    numbers = new_numbers[text.numbers]
    return Words(numbers[numbers != rare], [text.vocabulary[number] for number in frequent])


def draw_pairs(
    text: Words, window: int, negatives: int, subsample: float, seed: int, may_pack: bool = True
) -> Pairs | PackedArrays:
    """Return each word with each of its neighbours, and with negatives that differ from each other and from it.

    Raises:
        UserError: if the samples would not fit into memory.
    """
    random = np.random.default_rng(seed)
    counts = np.bincount(text.numbers[text.numbers != END])
    windows = _draw_windows(_thin_frequent_words(text.numbers, counts, subsample, random), window, random)
    fix = "take a shorter text, or lower problem.window or problem.subsample"
    check_room(0, windows.num_samples, negatives, "the text has", fix, may_pack)
    table = _tabulate_negatives(counts)
    with report_phase("pairing words", windows.num_samples >= _MANY_SAMPLES) as report:
        if may_pack and windows.num_samples > _MOST_LISTED:
            starts, offsets = _pack_positions(windows, window, report)
            return PackedArrays(windows.words, starts, offsets, _draw_pool(table, negatives, random))
        rows = np.empty((windows.num_samples, 2 + negatives), np.int32)
        contexts = np.empty(windows.num_samples, np.uint8)
        for part, centres, neighbours in windows.locate_pairs(report):
            words = windows.words[neighbours]  # the context words
            others = np.column_stack([words, table[random.integers(len(table), size=(len(words), negatives))]])
            _sort_and_redraw_repeats(others, table, random)
            rows[part, 0] = windows.words[centres]
            rows[part, 1:] = len(counts) + others  # the rows of V follow those of U
            contexts[part] = (others == words[:, None]).argmax(1)  # where sorting has put the context word
        return Pairs(rows, contexts)


def count_pairs(text: Words, window: int, subsample: float, seed: int) -> int:
    """Return the number of samples that `draw_pairs` would draw."""
    random = np.random.default_rng(seed)
    counts = np.bincount(text.numbers[text.numbers != END])
    return _draw_windows(_thin_frequent_words(text.numbers, counts, subsample, random), window, random).num_samples


def check_room(num_words: int, num_samples: int, negatives: int, subject: str, fix: str, may_pack: bool) -> None:
    """Refuse a text with too many samples, or one that does not fit into memory.

    Args:
        num_words: the words that have yet to be generated.
        subject: the beginning of the message, up to the number of samples.
    """
    is_packed = may_pack and num_samples > _MOST_LISTED
    sample_bytes = 3 if is_packed else 4 * (2 + negatives) + 1 + 8  # int32 rows, uint8 context, the kernel's `indptr`
    needed = max(num_words * _WORD_BYTES, num_samples * (sample_bytes + _ORDER_BYTES))
    if num_samples > _MOST_SAMPLES or needed > free_bytes():
        limit = f"the limits are {_MOST_SAMPLES:,} pairs and the {free_bytes() / 1e9:.3g} GB that are free"
        raise UserError(f"{subject} {num_samples:,} pairs of words and needs {needed / 1e9:.3g} GB; {limit}: {fix}")


def _thin_frequent_words(
    numbers: np.ndarray, counts: np.ndarray, subsample: float, random: np.random.Generator
) -> np.ndarray:
    """Drop occurrences of frequent words at random, by the formula of word2vec's and gensim's code."""
    if not subsample:
        return numbers
    rarity = subsample * counts.sum() / counts
    chances = np.append(np.sqrt(rarity) + rarity, 1.0)  # the last is that of `END`
    return numbers[random.random(len(numbers)) < chances[numbers]]


def _draw_windows(numbers: np.ndarray, window: int, random: np.random.Generator) -> _Windows:
    """Draw for each word how many words on each side are its context, within its line."""
    ends = np.concatenate([[-1], np.flatnonzero(numbers == END), [len(numbers)]])  # line i is between ends i and i + 1
    before = np.empty(len(numbers), np.int32)  # the number of each word's neighbours that precede it
    sizes = np.empty(len(numbers), np.int32)  # the number of all its neighbours
    for start in range(0, len(numbers), _AT_ONCE):
        part = slice(start, start + _AT_ONCE)
        is_end = numbers[part] == END
        positions = start + np.arange(len(is_end))
        lines = np.searchsorted(ends, start) - 1 + np.cumsum(is_end)  # the line of each position
        reach = np.where(is_end, 0, random.integers(1, window + 1, len(positions)))
        before[part] = np.clip(positions - ends[lines] - 1, 0, reach)
        sizes[part] = before[part] + np.clip(ends[lines + 1] - positions - 1, 0, reach)
    is_paired = sizes > 0
    return _Windows(numbers[is_paired], before[is_paired], np.pad(sizes[is_paired], (1, 0)).cumsum())


def _pack_positions(windows: _Windows, window: int, report: Callable[[float], None]) -> tuple[np.ndarray, np.ndarray]:
    """Return the first text position that each `GROUP` of samples uses, and each sample's positions relative to it."""
    starts = []
    # Every word has a sample, so a group spans at most `GROUP` words and a window on each side.
    offsets = np.empty((windows.num_samples, 2), np.uint8 if GROUP + 2 * window <= 256 else np.int32)
    for part, centres, neighbours in windows.locate_pairs(report):
        starts.append(np.minimum.reduceat(np.minimum(centres, neighbours), np.arange(0, len(centres), GROUP)))
        origins = starts[-1].repeat(GROUP)[: len(centres)]
        offsets[part, 0] = centres - origins
        offsets[part, 1] = neighbours - origins
    return np.concatenate(starts, dtype=np.int32), offsets


def _draw_pool(table: np.ndarray, negatives: int, random: np.random.Generator) -> np.ndarray:
    """Return sets of negatives, each with a spare. They cover the table, as independent draws would miss rare words."""
    num_sets = 1 << (len(table) // (negatives + 1)).bit_length()  # a power of two, as `PackedPairs` needs
    entries = np.linspace(0, len(table), num_sets * (negatives + 1), endpoint=False, dtype=np.int32)
    pool = random.permutation(table[entries]).reshape(num_sets, -1)
    _sort_and_redraw_repeats(pool, table, random)
    return random.permuted(pool, axis=1, out=pool)  # or else the spare would always be the rarest word


def _tabulate_negatives(counts: np.ndarray) -> np.ndarray:
    """Return a table in which each word is repeated in proportion to its chance of being drawn as a negative."""
    weights = counts**_POWER
    entries = np.ceil(max(_TABLE, 32 * len(counts)) * weights / weights.sum()).astype(np.int64)
    return np.repeat(np.arange(len(counts), dtype=np.int32), entries)


def _sort_and_redraw_repeats(words: np.ndarray, table: np.ndarray, random: np.random.Generator) -> None:
    """Make each row of words strictly ascending, in place. Repeated words are drawn again."""
    words.sort(axis=1)
    suspects = np.arange(len(words))  # the rows that may still repeat a word
    checked = words  # the words of these rows
    while len(suspects):
        rows, columns = np.divmod(np.flatnonzero(checked[:, 1:] == checked[:, :-1]), words.shape[1] - 1)  # the repeats
        words[suspects[rows], columns] = table[random.integers(len(table), size=len(rows))]
        suspects = suspects[np.unique(rows)]
        checked = words[suspects] = np.sort(words[suspects], axis=1)
