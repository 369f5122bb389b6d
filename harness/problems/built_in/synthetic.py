"""Synthetic data: sparse rows, ratings, and text.

Sparse rows have the shape of RCV1 (Lewis, Yang, Rose, Li, JMLR 2004): text, as term weights.

Feature popularity follows a log-uniform law, P(k) = log(1 + 1/k) / log(d + 1) for rank k = 1 .. d, the integer form of
Zipf's law, or is uniform; values are a lognormal term frequency times log(1 + 1/q), q being the probability of the
feature in a row; rows have norm 1. Popularity ranks are assigned to random feature indices, so that hot features do not
share cache lines. Labels are signs of a planted model, some of them flipped; its weights are normal with variance q at
one feature in ten, zero elsewhere.

Ratings are entries of a planted matrix L R' whose entries have variance 1, plus noise. Users and items are drawn from
power laws, P(k) ~ k^-exponent for rank k, independently, until as many pairs as wanted are distinct; popularity ranks
are assigned to random indices, so that the most popular do not share cache lines.

Text is a Markov chain of made-up words. Each word is followed by one of a few others, with equal chances, so that no
model can predict a word and the space behind it with fewer than log2(successors) bits.
"""

from typing import Literal

import numpy as np
import torch

from harness.data_files.known_ratings import Ratings
from harness.data_files.words import END, Words
from harness.kernels.sparse_rows import SparseRows

Popularity = Literal["zipf", "uniform"]
_PLANTED = 0.1  # fraction of features with a nonzero weight
_SPREAD = 0.5  # standard deviation of the logarithm of the term frequency
_SENTENCE = 20  # the words of a sentence
_OFF_TOPIC = 0.25  # the fraction of a sentence's words that are drawn from any topic


def sparse_rows(
    num_samples: int,
    num_features: int,
    nonzeros_per_sample: float,
    label_noise: float,
    seed: int,
    popularity: Popularity = "zipf",
) -> tuple[SparseRows, torch.Tensor]:
    """Return synthetic sparse rows and their labels. Equal arguments give equal data.

    Args:
        nonzeros_per_sample: the mean number of nonzeros per row.
        label_noise: probability that a label is flipped.
        popularity: the distribution of features.

    Returns:
        rows with float64 values, and labels -1 or +1, float64, shape (num_samples,).
    """
    random = np.random.default_rng(seed)
    chances = np.full(num_features, 1 / num_features)  # each feature's probability in a draw
    if popularity == "zipf":
        chances = np.log1p(1 / np.arange(1, num_features + 1)) / np.log(num_features + 1)
        random.shuffle(chances)
    draws = _count_draws(chances, nonzeros_per_sample)
    presence = -np.expm1(draws * np.log1p(-chances))  # q of the module docstring, shape (features,)
    row, feature = _draw_distinct_features(random, num_samples, chances, draws, popularity)
    values = np.log1p(1 / presence)[feature] * np.exp(_SPREAD * random.standard_normal(len(feature)))
    indptr = np.concatenate([[0], np.bincount(row, minlength=num_samples).cumsum()])
    rows = SparseRows(torch.from_numpy(indptr), torch.from_numpy(feature), torch.from_numpy(values), num_features)
    rows = rows.normalized()
    return rows, _draw_labels(random, rows, presence, label_noise)


def low_rank_ratings(
    users: int,
    items: int,
    num_ratings: int,
    rank: int,
    noise: float,
    user_exponent: float,
    item_exponent: float,
    seed: int,
) -> Ratings:
    """Return synthetic ratings in random order. Equal arguments give equal data. A user or item may have no rating.

    Args:
        num_ratings: at most users * items / 2, so that enough distinct pairs are found quickly.
        rank: rank of the planted matrix.
        noise: standard deviation of the noise that is added to the planted matrix.
        user_exponent: exponent of the power law of users.
    """
    random = np.random.default_rng(seed)
    laws = [_draw_power_law(random, users, user_exponent), _draw_power_law(random, items, item_exponent)]
    pairs = np.empty(0, np.int64)
    while len(pairs) < num_ratings:
        user, item = (random.choice(len(law), num_ratings, p=law) for law in laws)
        pairs = np.sort(np.concatenate([pairs, user * items + item]))
        pairs = pairs[np.diff(pairs, prepend=-1) > 0]  # drops repeats; a pair is the number user * items + item
    user, item = np.divmod(random.permutation(pairs)[:num_ratings], items)
    left, right = (random.standard_normal((count, rank)) for count in (users, items))
    values = np.einsum("nk,nk->n", left[user], right[item]) / np.sqrt(rank)
    return Ratings(user, item, values + noise * random.standard_normal(num_ratings))


def markov_text(num_characters: int, num_words: int, successors: int, seed: int) -> str:
    """Return words of 2 to 8 letters with spaces between them. Equal arguments give equal text.

    Args:
        num_words: the size of the vocabulary; not every word needs to occur.
        successors: the number of words that may follow each word, <= num_words.
    """
    random = np.random.default_rng(seed)
    lexicon: dict[str, None] = {}  # a set that keeps its order
    while len(lexicon) < num_words:
        letters = random.integers(ord("a"), ord("z") + 1, random.integers(2, 9))
        lexicon[bytes(letters.astype(np.uint8)).decode()] = None
    words = list(lexicon)
    follow = [random.permutation(num_words)[:successors].tolist() for _ in range(num_words)]  # each word's successors
    word = 0
    length = 0
    text = []
    for choice in random.integers(successors, size=num_characters).tolist():
        word = follow[word][choice]
        text.append(words[word])
        length += len(words[word]) + 1
        if length > num_characters:
            break
    return " ".join(text)[:num_characters]


def _draw_power_law(random: np.random.Generator, count: int, exponent: float) -> np.ndarray:
    weights = np.arange(1, count + 1) ** -float(exponent)
    random.shuffle(weights)
    return weights / weights.sum()


def _count_draws(chances: np.ndarray, nonzeros: float) -> int:
    """Return the number of draws with replacement that give `nonzeros` distinct features on average.

    The expected number of distinct features is sum 1 - (1 - p)^draws.
    """
    log_miss = np.log1p(-chances)
    low = 0
    high = 1
    while -np.expm1(high * log_miss).sum() < nonzeros:  # doubles the draws until they suffice
        low, high = high, 2 * high
    while high - low > 1:  # then bisects
        middle = (low + high) // 2
        low, high = (middle, high) if -np.expm1(middle * log_miss).sum() < nonzeros else (low, middle)
    return high


def _draw_distinct_features(
    random: np.random.Generator, num_samples: int, chances: np.ndarray, draws: int, popularity: str
) -> list[np.ndarray]:
    """Draw features, and drop a row's repeats. Return the nonzeros' rows and features, sorted by row and feature."""
    num_features = len(chances)
    by_rank = np.argsort(-chances).astype(np.int32)
    uniform = random.random((num_samples, draws))
    if popularity == "zipf":
        rank = np.exp(uniform * np.log(num_features + 1)).astype(np.int32) - 1  # the popularity rank, from 0
    else:
        rank = (uniform * num_features).astype(np.int32)
    feature = by_rank[np.minimum(rank, num_features - 1)]  # (samples, draws)
    feature.sort(axis=1)
    is_new = np.ones(feature.shape, dtype=bool)
    is_new[:, 1:] = feature[:, 1:] != feature[:, :-1]
    return [np.nonzero(is_new)[0], feature[is_new]]


def _draw_labels(random: np.random.Generator, rows: SparseRows, presence: np.ndarray, noise: float) -> torch.Tensor:
    matters = random.random(len(presence)) < _PLANTED  # the features that have a weight in the planted model
    planted = matters * np.sqrt(presence) * random.standard_normal(len(presence))
    margins = rows.margins(torch.from_numpy(planted)).numpy()
    flip = np.where(random.random(len(rows)) < noise, -1.0, 1.0)
    return torch.from_numpy(np.where(margins >= 0, flip, -flip))


def sentences_on_topics(num_words: int, vocabulary_size: int, num_topics: int, seed: int) -> Words:
    """Return sentences of 20 words, each on one topic. A word's name gives its topic, as in "topic3_word7"."""
    random = np.random.default_rng(seed)
    shape = ((num_words + _SENTENCE - 1) // _SENTENCE, _SENTENCE)  # (sentences, words)
    per_topic = vocabulary_size // num_topics
    ranks = np.exp(random.random(shape) * np.log(per_topic + 1)).astype(np.int32) - 1  # Zipf's law, from 0
    own_topics = random.integers(num_topics, size=(shape[0], 1))
    topics = np.where(random.random(shape) < _OFF_TOPIC, random.integers(num_topics, size=shape), own_topics)
    numbers = np.pad(ranks * num_topics + topics, ((0, 0), (0, 1)), constant_values=END).astype(np.int32)
    names = [f"topic{topic}_word{rank}" for rank in range(per_topic) for topic in range(num_topics)]
    return Words(numbers.ravel(), names)
