"""The training and test tokens of a language model, from text files, token files or a set of `datasets`.

Text is tokenized once, piece by piece, into a file in the user's cache.
"""

import glob
import os
import re
from collections.abc import Iterable, Iterator
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from harness.data_files.datasets import find
from harness.data_files.stamps import joined, stamp
from harness.data_files.text import pieces
from harness.data_files.tokens import Shard, Tokens, cached_shard, open_shard
from harness.errors import UserError, require
from harness.problems.huggingface.libraries import library, loading, quiet

if TYPE_CHECKING:
    from harness.problems.huggingface.causal_lm import CausalLM

_UP_TO_LAST_WORD = re.compile(r".*\w(?= \w)", re.DOTALL)
_BUILDERS = {".jsonl": "json", ".json": "json", ".parquet": "parquet", ".arrow": "arrow", ".csv": "csv"}


class Windows(NamedTuple):
    """Consecutive samples of `problem.context` tokens, the first of which begins at the token `start`."""

    tokens: Tokens
    start: int
    num_samples: int


class Corpus(NamedTuple):
    """The training set, the test set, and a stamp that changes with their tokens."""

    train: Windows
    test: Windows
    version: str


def load_corpus(problem: "CausalLM") -> Corpus:
    """Return the samples that a problem's settings name.

    Raises:
        UserError: if they cannot be read, or a set is shorter than one sample.
    """
    reader = _Reader(problem)
    train = reader.files(problem.path, "problem.path") if problem.path else reader.dataset(problem.split)
    if problem.test_path:
        test = reader.files(problem.test_path, "problem.test_path")
    else:
        test = reader.dataset(problem.test_split) if problem.test_split else train
    end = len(train) - (round(problem.test_fraction * len(train)) if test is train else 0)
    start = end if test is train else 0
    counts = [max(0, length - 1) // problem.context for length in (end, len(test) - start)]
    if not counts[0] or (not counts[1] and (problem.test_fraction or test is not train)):
        raise UserError(
            f"problem.context={problem.context} is too long for {end:,} training tokens and {len(test) - start:,} test "
            "tokens: lower it, or take a longer text"
        )
    used = min(counts[0], problem.max_samples or counts[0])
    return Corpus(Windows(train, 0, used), Windows(test, start, counts[1]), joined(reader.stamps))


def between_words(parts: Iterable[str]) -> Iterator[str]:
    """Yield the same text, cut before a blank between two words where there is one, since tokens end there anyway.

    >>> list(between_words(["to be o", "r not"]))
    ['to be', ' or not']
    """
    rest = ""
    for part in parts:
        if rest:
            end = found.end() if (found := _UP_TO_LAST_WORD.match(rest)) else len(rest)
            yield rest[:end]
            rest = rest[end:]
        rest += part
    yield rest


class _Reader:
    """Turns sources into tokens, and collects their stamps."""

    def __init__(self, problem: "CausalLM") -> None:
        self._problem = problem
        self.stamps: list[str] = []

    def files(self, pattern: str, field: str) -> Tokens:
        name = os.path.expanduser(pattern)
        paths = [] if os.path.exists(name) else [Path(each) for each in sorted(glob.glob(name)) if os.path.isfile(each)]
        paths = paths or [find(pattern, self._problem.download, field)]
        for path in paths:
            if path.suffix in _BUILDERS:
                raise UserError(f"{field}={pattern} holds records, not plain text: use problem.dataset={pattern}")
        return Tokens([self._file(path.absolute()) for path in paths])

    def dataset(self, split: str) -> Tokens:
        problem = self._problem
        with loading(
            "problem.dataset", problem.dataset, "check it, problem.dataset_config and the names of its splits"
        ):
            rows = _load_dataset(os.path.expanduser(str(problem.dataset)), problem.dataset_config, split)
        texts = [name for name, kind in rows.features.items() if "string" in str(getattr(kind, "dtype", ""))]
        rule = f"must be a column of text in {problem.dataset} ({', '.join(texts) or 'it has none'})"
        require(problem.text_column in texts, "problem.text_column", rule, problem.text_column)
        files = [stamp(Path(each["filename"])) for each in rows.cache_files]
        return Tokens([self._cached([rows._fingerprint, *files, split, problem.text_column], self._documents(rows))])

    def _file(self, path: Path) -> Shard:
        if path.suffix == ".bin":
            self.stamps.append(stamp(path))
            return open_shard(path)
        return self._cached([stamp(path)], (self._encode([part])[0] for part in between_words(pieces(path))))

    def _documents(self, rows: Any) -> Iterator[list[int]]:
        """Yield the tokens of each document that is not empty, followed by the end-of-text token or a line feed."""
        column, end = self._problem.text_column, getattr(self._tokenizer, "eos_token_id", None)
        separator = self._encode(["\n"])[0] if end is None else [end]
        for batch in rows.select_columns(column).with_format(None).iter(256):
            if texts := [text for text in batch[column] if text]:
                yield from (ids + separator for ids in self._encode(texts))

    def _cached(self, source: list[str], parts: Iterable[list[int]]) -> Shard:
        self.stamps.append(joined([*source, self._tokenizer_stamp]))
        return cached_shard(self.stamps[-1], parts)

    def _encode(self, texts: list[str]) -> list[list[int]]:
        if self._tokenizer is None:
            return [list(text.encode()) for text in texts]
        return self._tokenizer(texts, add_special_tokens=False, return_attention_mask=False, verbose=False).input_ids

    @cached_property
    def _tokenizer(self) -> Any:
        """The tokenizer; None if the tokens are the bytes of UTF-8."""
        problem = self._problem
        if problem.tokenizer == "bytes":
            return None
        name, auto = os.path.expanduser(problem.tokenizer or problem.model), library("transformers").AutoTokenizer
        fix = "set problem.tokenizer to a model that has a tokenizer, such as openai-community/gpt2, or to bytes"
        with (
            loading("problem.tokenizer" if problem.tokenizer else "the tokenizer of problem.model", name, fix),
            quiet(),
        ):
            found = auto.from_pretrained(
                str(Path(name).parent) if os.path.isfile(name) else name,
                revision=None if problem.tokenizer else problem.revision,
                trust_remote_code=problem.trust_remote_code,
            )
            if len(found) <= len(found.all_special_ids) + 1:  # without its files, transformers makes an empty one
                raise ValueError("it has no vocabulary")
        return found

    @cached_property
    def _tokenizer_stamp(self) -> str:
        if (tokenizer := self._tokenizer) is None:
            return "bytes"
        backend = getattr(tokenizer, "backend_tokenizer", None)
        rules = backend.to_str() if backend else repr([sorted(tokenizer.get_vocab().items()), tokenizer.init_kwargs])
        return joined([library("transformers").__version__, rules, str(tokenizer.eos_token_id)])


def _load_dataset(name: str, config: str | None, split: str) -> Any:
    """Return a split of a set on the Hub, in a folder, in files of records, or saved by `save_to_disk`."""
    datasets, path = library("datasets"), Path(name)
    if (path / "dataset_dict.json").is_file():
        return datasets.load_from_disk(name)[split]
    if (path / "state.json").is_file():
        return {"train": datasets.load_from_disk(name)}[split]
    if builder := next((_BUILDERS[suffix] for suffix in path.suffixes if suffix in _BUILDERS), None):
        return datasets.load_dataset(builder, data_files=name, split=split)
    return datasets.load_dataset(name, config, split=split)
