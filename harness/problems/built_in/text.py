"""A transformer that predicts the next character of a text, such as tinyshakespeare (Karpathy, 2015):
https://raw.githubusercontent.com/karpathy/char-rnn/master/data/tinyshakespeare/input.txt
"""

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import ClassVar, override

import numpy as np
import torch
from torch import nn

from harness.data_files import characters, datasets
from harness.data_files.text import pieces
from harness.errors import UserError, require
from harness.problems.built_in.synthetic import markov_text
from harness.problems.evaluation.classes import AT_ONCE, MeanProbability, evenly, measure
from harness.problems.evaluation.tested_samples import count_tested_samples, note_untested_samples
from harness.problems.tokens.next_token import LanguageModel
from harness.rules import Count, Natural, ProperFraction, Several

_SPEAKER = re.compile(r"(?:\A|\n\r?\n)([^\r\n:]{1,40}):\r?\n")  # a line such as "ROMEO:"; the group is the name
_PREFACE = "before the first speech:"  # no speaker has this name, since it has a colon


@dataclass(frozen=True)
class CharacterTransformer(LanguageModel):
    """Cross entropy of the next character. Samples are consecutive windows of the text.

    Args:
        path: a text file in UTF-8, or with a byte-order mark, plain or compressed; None for a synthetic text.
        download: whether to download the text if `path` is an address.
        test_fraction: the fraction of the text, at its end, that is held out.
        evaluated_samples: the most windows of each set, evenly spaced, on which losses are measured.
        synthetic_characters: without a `path`, the length of the text.
        synthetic_words: without a `path`, the number of distinct words.
        synthetic_successors: without a `path`, the number of words that may follow a word.
        seed: the seed of the synthetic text.
    """

    loss_reads: ClassVar[tuple[str, ...]] = ("_text",)

    path: str | None
    download: bool
    test_fraction: ProperFraction
    evaluated_samples: Count
    synthetic_characters: Several
    synthetic_words: Several
    synthetic_successors: Count
    seed: Natural

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = f"must be <= synthetic_words = {self.synthetic_words}"
        successors = self.synthetic_successors
        require(successors <= self.synthetic_words, "problem.synthetic_successors", rule, successors)

    @property
    @override
    def num_tokens(self) -> int:
        return self._text[1]  # the number of distinct characters

    @property
    @override
    def num_samples(self) -> int:
        return self._count_windows(self._held_out_from)

    @cached_property
    def user_of_sample(self) -> np.ndarray | None:
        """The speaker in the middle of each window of a play; None for another text.

        A speech begins with a line such as "ROMEO:", at the start of the text or after an empty line. What
        precedes the first speech, such as a preface, has a user of its own.
        """
        if self.path is None:
            return None
        speeches = [(heading.start(1), heading[1]) for heading in _SPEAKER.finditer("".join(pieces(self._file)))]
        if not speeches:
            return None
        starts, speakers = zip((0, _PREFACE), *speeches, strict=True)  # each speech is its position and its speaker
        middles = self.context * np.arange(self.num_samples) + self.context // 2
        return np.array(speakers)[np.searchsorted(starts, middles, side="right") - 1]

    @override
    def list_all_users(self) -> list[str]:
        return sorted({*self.list_training_users(), *_SPEAKER.findall("".join(pieces(self._file)))})

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the input characters, and the character after each; int64, shape (batch, context) each."""
        return self._gather_windows(samples, begin=0)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the mean next-character loss on both sets, and the held-out loss in bits too."""
        train, _ = measure(model, self._read_evaluation_batches(0, self._held_out_from, self.evaluated_samples))
        tested = count_tested_samples(self, self.evaluated_samples)
        test, _ = measure(model, self._read_evaluation_batches(self._held_out_from, len(self._text[0]), tested))
        return {"train/loss": train, "eval/loss": test, "eval/bits_per_character": test / math.log(2)}

    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        return self.evaluate(MeanProbability(models))

    @override
    def data_version(self) -> str:
        if self.path is None:
            return ""
        stat = self._file.stat()
        return f"{stat.st_size} {stat.st_mtime_ns}"

    @property
    @override
    def _has_partial_curves(self) -> bool:
        return self._num_test_windows > count_tested_samples(self, self.evaluated_samples)

    @override
    def notices(self) -> list[str]:
        return super().notices() + note_untested_samples(self, self.evaluated_samples, self._num_test_windows)

    @property
    def _num_test_windows(self) -> int:
        return self._count_windows(len(self._text[0]) - self._held_out_from)

    def _read_evaluation_batches(self, begin: int, end: int, most: int) -> Iterator[tuple[torch.Tensor, ...]]:
        samples = evenly(self._count_windows(end - begin), most)
        return (self._gather_windows(part, begin) for part in samples.split(AT_ONCE))

    def _gather_windows(self, windows: torch.Tensor, begin: int) -> tuple[torch.Tensor, ...]:
        """Return the inputs and targets of these windows, where window 0 starts at character `begin`."""
        place = begin + torch.arange(self.context + 1, device=windows.device)
        characters = self._text[0][self.context * windows.long()[:, None] + place].long()  # (batch, context + 1)
        return characters[:, :-1], characters[:, 1:]

    def _count_windows(self, characters: int) -> int:
        """Return the number of windows in a text of this length. The last character is only a target."""
        return (characters - 1) // self.context

    @property
    def _held_out_from(self) -> int:
        """The character at which the held-out set begins."""
        length = len(self._text[0])  # `_text[0]` has the id of each character
        return length - round(self.test_fraction * length)

    @cached_property
    def _file(self) -> Path:
        assert self.path is not None
        return datasets.find(self.path, self.download)

    @cached_property
    def _text(self) -> tuple[torch.Tensor, int]:
        """The id of each character of the text, and the number of distinct characters."""
        text = characters.numbered([self._generate()]) if self.path is None else characters.read(self._file)
        held_out = round(self.test_fraction * len(text))
        if min(held_out, len(text) - held_out) <= self.context:
            fault = f"problem.context={self.context} is too long for a text of {len(text)} characters"
            fix = "lower it, or take a longer text"
            raise UserError(f"{fault}, of which {held_out} are held out (problem.test_fraction): {fix}")
        return torch.from_numpy(text), 1 + int(text.max())

    def _generate(self) -> str:
        return markov_text(self.synthetic_characters, self.synthetic_words, self.synthetic_successors, self.seed)
