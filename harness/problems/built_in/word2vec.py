"""word2vec: skip-gram with negative sampling (Mikolov, Sutskever, Chen, Corrado, Dean, NIPS 2013, equation 4).

    f(U, V) = mean over pairs (w, c) of  -log sigmoid(U_w . V_c) - sum over negatives n of log sigmoid(-U_w . V_n)

U and V have a vector for each word, as a word and as a context. A sample is a word, one word near it, and its
negatives. It touches a few rows of a large model, and so suits Hogwild!.

We deviate in that windows, dropped words and negatives are drawn once, and not anew in each epoch. So the loss is a
finite sum, which every algorithm can minimise. Samples come in random order, and the learning rate is constant unless a
schedule changes it. The samples of a long text share a pool of negatives, to save memory.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Annotated, ClassVar, Self, override

import numpy as np
import torch
from torch import nn
from torch.nn.functional import embedding, one_hot, softplus

from harness.data_files import datasets
from harness.data_files.kept import Arrays
from harness.data_files.stamps import stamp
from harness.data_files.words import Words, read_words, simplify_words
from harness.environment.system import return_freed_memory
from harness.errors import UserError, require
from harness.kernels.factorization import predictions
from harness.kernels.packed_skip_gram import PackedPairs
from harness.kernels.skip_gram import ListedPairs, SkipGramKernel
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.built_in.generated import load_or_generate
from harness.problems.built_in.synthetic import sentences_on_topics
from harness.problems.built_in.word_pairs import check_room, count_pairs, draw_pairs, drop_rare_words
from harness.problems.evaluation.classes import subset
from harness.problems.evaluation.tested_samples import count_tested_samples, note_untested_samples
from harness.rules import Count, Natural, NonNegative, ProperFraction, Several, Within, optional

VECTORS = "vectors.bin"
_TRIAL_TOKENS = 2**20  # the samples of a longer generated text are first estimated from a text of this length


@dataclass(frozen=True)
class _Sets:
    """The prepared text.

    Args:
        vocabulary: the words, with spaces between them.
        changes: a description of what `problem.simplify_words` has changed in the text, or "".
    """

    vocabulary: str
    changes: str
    train: ListedPairs | PackedPairs
    test: ListedPairs | PackedPairs


class WordVectors(nn.Module):
    """U and V, as word2vec initialises them: parameters `words` and `contexts`, shape (vocabulary, width) each."""

    def __init__(self, vocabulary_size: int, width: int, dtype: torch.dtype, device: torch.device, seed: int) -> None:
        super().__init__()
        draws = torch.rand(vocabulary_size, width, generator=torch.Generator().manual_seed(seed), dtype=dtype)
        self.words = nn.Parameter(((draws - 0.5) / width).to(device))
        self.contexts = nn.Parameter(torch.zeros_like(self.words))

    def forward(self, words: torch.Tensor, others: torch.Tensor) -> torch.Tensor:
        """Return the scores of words, shape (batch,), with other words, shape (batch, others)."""
        return (embedding(words, self.words)[:, None] * embedding(others, self.contexts)).sum(2)


@dataclass(frozen=True)
class Word2Vec(Problem):
    """Word vectors of a text. conf/problem/word2vec.yaml describes the settings."""

    loss_reads: ClassVar[tuple[str, ...]] = ("_sets",)

    path: str | None
    download: bool
    vector_size: Count
    window: Count
    negatives: Annotated[int, Within(1, 100)]
    subsample: NonNegative
    min_count: Count
    test_fraction: ProperFraction
    evaluated_samples: Count
    synthetic_tokens: Several
    synthetic_words: Several
    synthetic_topics: Count
    seed: Natural
    simplify_words: bool = optional(True)
    pool_negatives: bool = optional(True)

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = f"must be <= synthetic_words = {self.synthetic_words}"
        require(self.synthetic_topics <= self.synthetic_words, "problem.synthetic_topics", rule, self.synthetic_topics)

    @property
    @override
    def num_samples(self) -> int:
        return len(self._sets.train)

    @property
    def vocabulary(self) -> list[str]:
        """The word of each row of the model, the most frequent first."""
        return self._sets.vocabulary.split()

    @cached_property
    def vocabulary_size(self) -> int:
        """The number of words that have a vector."""
        return len(self.vocabulary)

    @cached_property
    @override
    def kernel(self) -> SkipGramKernel:
        return self._sets.train.build_kernel(self.vector_size, getattr(torch, self.dtype))

    @override
    def model_size(self) -> tuple[int, str]:
        size = 2 * self.vocabulary_size * self.vector_size * getattr(torch, self.dtype).itemsize
        return size, f"{self.vocabulary_size:,} words at problem.vector_size={self.vector_size}"

    @override
    def build_model(self, device: torch.device, seed: int) -> WordVectors:
        return WordVectors(self.vocabulary_size, self.vector_size, getattr(torch, self.dtype), device, seed)

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return each sample's row numbers in U stacked on V, and which of its rows of V is the context word."""
        return self._sets.train.gather(samples)

    @override
    def loss(self, model: nn.Module, samples: Samples) -> torch.Tensor:
        rows, contexts = self.rows_of(samples)
        return _compute_loss(model(rows[:, 0], rows[:, 1:] - self.vocabulary_size), contexts)  # V's rows follow U's

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the loss on a fixed subset of each set."""
        return self.evaluate_ensemble([model])

    @torch.no_grad()
    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        tables = [_join_vectors(model) for model in models]
        metrics = {}
        for key, (pairs, contexts) in self._evaluated.items():
            scores = torch.stack([predictions(pairs, weights, self.vector_size).double() for weights in tables])
            metrics[key] = float(_compute_loss(scores.mean(0).view(len(contexts), -1), contexts))
        return metrics

    def export_model(self, model: nn.Module, folder: Path) -> None:
        """Write U in word2vec's binary format, which gensim's `KeyedVectors.load_word2vec_format` reads."""
        vectors = model.get_parameter("words").detach().cpu().numpy().astype("<f4")
        with (folder / VECTORS).open("wb") as file:
            file.write(f"{len(vectors)} {self.vector_size}\n".encode())
            for word, vector in zip(self.vocabulary, vectors, strict=True):
                file.write(f"{word} ".encode() + vector.tobytes() + b"\n")

    @override
    def data_version(self) -> str:
        return self._stamp_file() + (" with pooled negatives" if isinstance(self._sets.train, PackedPairs) else "")

    @override
    def _copy_for_summary(self) -> Self:
        whole = super()._copy_for_summary()
        vars(whole).pop("_evaluated", None)
        return whole

    @property
    @override
    def _has_partial_curves(self) -> bool:
        return len(self._sets.test) > count_tested_samples(self, self.evaluated_samples)

    @override
    def notices(self) -> list[str]:
        notes = note_untested_samples(self, self.evaluated_samples, len(self._sets.test))
        if self._sets.changes:
            rule = "words were put in lower case and lost the punctuation at their ends"
            fix = "problem.simplify_words=false only splits at white space, as gensim does"
            notes.append(f"{rule}: {self._sets.changes}; {fix}")
        if self.path is None and not self.simplify_words:
            notes.append("problem.simplify_words=false has no effect without problem.path")
        return notes

    @cached_property
    def _evaluated(self) -> dict[str, tuple[torch.Tensor, torch.Tensor]]:
        """For each metric, the (row of U, row of V) pairs, shape (samples * (1 + negatives), 2), and the `contexts`."""
        sizes = {"train/loss": self.evaluated_samples, "eval/loss": count_tested_samples(self, self.evaluated_samples)}
        evaluated = {}
        for (key, most), samples in zip(sizes.items(), (self._sets.train, self._sets.test), strict=True):
            rows, contexts = samples.gather(subset(len(samples), most, self.seed))
            pairs = torch.stack(torch.broadcast_tensors(rows[:, :1], rows[:, 1:]), dim=2)  # (word, other word)
            evaluated[key] = pairs.view(-1, 2), contexts
        return evaluated

    @cached_property
    def _sets(self) -> _Sets:
        source = self._stamp_file() or (self.synthetic_tokens, self.synthetic_words, self.synthetic_topics)
        rules = (self.simplify_words, self.min_count, self.window, self.negatives, self.subsample, self.seed)
        data = load_or_generate(("word pairs", source, *rules, self.pool_negatives), self._prepare_text)
        return_freed_memory()
        vocabulary, _, changes = data["strings"].numpy().tobytes().decode().partition("\n")  # see `_prepare_text`
        pairs = _wrap_pairs(data, vocabulary.count(" ") + 1)
        split = len(pairs) - max(1, round(self.test_fraction * len(pairs)))
        if split < 1:
            fault = f"problem.test_fraction={self.test_fraction} leaves none of {len(pairs)} pairs of words"
            raise UserError(f"{fault}: take a longer text, or set problem.subsample=0")
        return _Sets(vocabulary, changes, *pairs.split(split))

    def _stamp_file(self) -> str:
        return "" if self.path is None else stamp(datasets.find(self.path, self.download))

    def _prepare_text(self) -> Arrays:
        """Return the arrays of the samples, and `strings`: a line with the vocabulary, and one with its changes."""
        changes = ""
        if self.path is None:
            text = self._generate_text()
        else:
            text = read_words(datasets.find(self.path, self.download))
            if self.simplify_words:
                text, changes = simplify_words(text)
        text = self._keep_usable_words(text)
        strings = np.frombuffer(f"{' '.join(text.vocabulary)}\n{changes}".encode(), np.uint8).copy()
        pairs = draw_pairs(text, self.window, self.negatives, self.subsample, self.seed, self.pool_negatives)
        return pairs._asdict() | {"strings": strings}

    def _generate_text(self) -> Words:
        """Return generated sentences. A text that would not fit into memory is refused first, by a short trial text."""
        tokens = self.synthetic_tokens
        language = (self.synthetic_words, self.synthetic_topics, self.seed)
        if tokens > _TRIAL_TOKENS:
            min_count = (self.min_count * _TRIAL_TOKENS + tokens - 1) // tokens  # in proportion, and rounded up
            trial = drop_rare_words(sentences_on_topics(_TRIAL_TOKENS, *language), min_count)
            num_samples = count_pairs(trial, self.window, self.subsample, self.seed) * tokens // _TRIAL_TOKENS
            subject = f"problem.synthetic_tokens={tokens} gives about"
            check_room(tokens, num_samples, self.negatives, subject, "lower it", self.pool_negatives)
        return sentences_on_topics(tokens, *language)

    def _keep_usable_words(self, text: Words) -> Words:
        usable = drop_rare_words(text, self.min_count)
        if len(usable.vocabulary) <= 2 * self.negatives:
            leaves = f"problem.min_count={self.min_count} leaves {len(usable.vocabulary)} different words"
            needs = f"problem.negatives={self.negatives} needs {2 * self.negatives + 1}"
            raise UserError(f"{leaves}, and {needs}: lower one of them, or take a longer text")
        return usable


def _wrap_pairs(data: dict[str, torch.Tensor], vocabulary_size: int) -> ListedPairs | PackedPairs:
    if "rows" in data:  # `draw_pairs` has returned `Pairs`, and not `PackedArrays`
        return ListedPairs(data["rows"], data["contexts"], vocabulary_size)
    offsets = data["offsets"]
    return PackedPairs(data["words"], data["starts"], offsets, data["pool"], vocabulary_size, 0, len(offsets))


def _join_vectors(model: nn.Module) -> torch.Tensor:
    """Return [U; V] as one vector on the CPU. In a snapshot they are adjacent views of one, which needs no copy."""
    words, contexts = (part.detach().cpu().reshape(-1) for part in model.parameters())
    share_storage = words.untyped_storage().data_ptr() == contexts.untyped_storage().data_ptr()
    if share_storage and contexts.data_ptr() == words.data_ptr() + words.nbytes:
        return words.as_strided((len(words) + len(contexts),), (1,))
    return torch.cat([words, contexts])


def _compute_loss(scores: torch.Tensor, contexts: torch.Tensor) -> torch.Tensor:
    """Return the mean loss of scores, shape (batch, 1 + negatives), given the column of each context word."""
    signs = 1 - 2 * one_hot(contexts.long(), scores.shape[1])  # -1 for the context word, and 1 for the negatives
    return softplus(signs * scores).sum(1).mean()
