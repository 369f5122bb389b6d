"""The training and test tokens of a language model, from text files, token files or a set of `datasets`.

Text is tokenized once, piece by piece, into a file in the user's cache.

That file has 4 bytes a token. With `problem.max_samples`, tokenizing ends once there are enough training and held-out
tokens, and the held-out ones are the last of these. A dataset from the Hub is still downloaded whole.
"""

from __future__ import annotations  # else a field's annotation would resolve its lazy import

import glob
import math
import os
import re
from collections.abc import Iterable, Iterator
from functools import cached_property, partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from harness.data_files.datasets import find
from harness.data_files.stamps import joined, stamp
from harness.data_files.text import pieces
from harness.data_files.tokens import Part, Tokens, TokenShard, cached_shard, open_shard
from harness.errors import UserError, require
from harness.problems.users.huggingface.bad_lines import naming_bad_lines
from harness.problems.users.huggingface.libraries import library, loading
from harness.problems.users.huggingface.tokenizer import beginning_of, load_tokenizer
lazy from harness.problems.users.huggingface.causal_lm import CausalLM
lazy from harness.problems.users.huggingface.streaming import StreamedTokens

_ALWAYS_TOKENIZED = 2**16  # a text this short is tokenized whole, so its test set ignores problem.max_samples
_UP_TO_LAST_WORD = re.compile(r".*\w(?= \w)", re.DOTALL)
_BUILDERS = {".jsonl": "json", ".json": "json", ".parquet": "parquet", ".arrow": "arrow", ".csv": "csv"}


class Windows(NamedTuple):
    """Consecutive samples of `problem.context` tokens, the first of which begins at the token `start`."""

    tokens: Tokens | StreamedTokens
    start: int
    num_samples: int


class Corpus(NamedTuple):
    """The training set, the test set, a stamp that changes with their tokens, and notices for the user."""

    train: Windows
    test: Windows
    version: str
    notices: tuple[str, ...] = ()


def load_corpus(problem: CausalLM) -> Corpus:
    """Return the samples that a problem's settings name.

    Raises:
        UserError: if the data cannot be read, or a set is shorter than one sample.
    """
    reader = CorpusReader(problem)
    most = _count_needed_tokens(problem)
    train = reader.files(problem.path, "problem.path", most) if problem.path else reader.dataset(problem.split, most)
    if problem.test_path:
        test = reader.files(problem.test_path, "problem.test_path")
    else:
        test = reader.dataset(problem.test_split) if problem.test_split else train  # `train`: its end is held out
    end = len(train) - (round(problem.test_fraction * len(train)) if test is train else 0)  # of the training tokens
    start = end if test is train else 0  # of the test tokens
    num_train, num_test = (max(0, length - 1) // problem.context for length in (end, len(test) - start))  # samples
    needs_test = problem.test_fraction or test is not train
    if not num_train or (needs_test and not num_test):
        sizes = f"{end:,} training tokens and {len(test) - start:,} test tokens"
        raise UserError(f"problem.context={problem.context} is too long for {sizes}: lower it, or take a longer text")
    # If only a prefix was tokenized, the held-out tokens are not the text's last, so the version notes their start.
    if test is train and most is not None and len(train) >= most:
        reader.stamps.append(f"held out from {start}")
    used = min(num_train, problem.max_samples or num_train)
    notices = tuple(
        f"{path.name} has no header, and its tokens seem to have {bits} bits: if they do not, set problem.token_bits"
        for bits, path in reader.guessed.items()
    )
    return Corpus(Windows(train, 0, used), Windows(test, start, num_test), joined(reader.stamps), notices)


def _count_needed_tokens(problem: CausalLM) -> int | None:
    """Return how many tokens give `max_samples` samples, and `evaluated_samples` held-out ones; None for all."""
    if problem.max_samples is None:
        return None
    held_out = 0.0 if problem.test_path or problem.test_split else problem.test_fraction
    parts = [(problem.max_samples, 1 - held_out), (problem.evaluated_samples, held_out)]  # (samples, fraction of text)
    needed = [math.ceil((count * problem.context + 2) / fraction) for count, fraction in parts if fraction]
    return max(_ALWAYS_TOKENIZED, *needed)


def between_words(parts: Iterable[str]) -> Iterator[str]:
    """Yield the same text, cut again at spaces between words where possible, since tokens end there anyway.

    >>> list(between_words(["to be o", "r not"]))
    ['to be', ' or not']
    """
    rest = ""
    for part in parts:
        if rest:
            end = match.end() if (match := _UP_TO_LAST_WORD.match(rest)) else len(rest)
            yield rest[:end]
            rest = rest[end:]
        rest += part
    yield rest


class CorpusReader:
    """Turns files and datasets into tokens, and collects their *stamps*: texts that change when the tokens do."""

    def __init__(self, problem: CausalLM) -> None:
        self._problem = problem
        self.stamps: list[str] = []
        self.guessed: dict[int, Path] = {}  # for each guessed token size in bits, the first headerless file with it

    def files(self, pattern: str, field: str, most: int | None = None) -> Tokens:
        """Return the tokens of some files. Tokenizing ends after `most` tokens."""
        name = os.path.expanduser(pattern)
        matches = [] if os.path.exists(name) else sorted(glob.glob(name))
        paths = [Path(match) for match in matches if os.path.isfile(match)]
        paths = paths or [find(pattern, self._problem.download, field)]
        for path in paths:
            if path.suffix in _BUILDERS:
                raise UserError(f"{field}={pattern} holds records, not plain text: use problem.dataset={pattern}")
        shards = []
        for path in paths:
            shards.append(self._open_file(path.absolute(), most))
            most = most and max(0, most - shards[-1].num_tokens)  # what is left for the next files; None stays None
        return Tokens(shards)

    def dataset(self, split: str, most: int | None = None) -> Tokens:
        """Return the tokens of a split, at most `most`."""
        problem = self._problem
        name = os.path.expanduser(str(self._problem.dataset))
        with naming_bad_lines(name, problem.text_column):
            fix = "check it, problem.dataset_config, problem.dataset_revision and the names of its splits"
            with loading("problem.dataset", problem.dataset, fix):
                rows = load_split(name, problem.dataset_config, split, problem.dataset_revision)
            texts = [name for name, kind in rows.features.items() if "string" in str(getattr(kind, "dtype", ""))]
            rule = f"must be a column of text in {problem.dataset} ({', '.join(texts) or 'it has none'})"
            require(problem.text_column in texts, "problem.text_column", rule, problem.text_column)
        files = [stamp(Path(cache_file["filename"])) for cache_file in rows.cache_files]
        source = [rows._fingerprint, *files, split, problem.text_column]
        parts = (partial(self._tokenize_and_join, texts) for texts in self._read_texts(rows))
        return Tokens([self._load_cached_shard(source, parts, most)])

    def _open_file(self, path: Path, most: int | None) -> TokenShard:
        """Return the tokens of one file. A text is tokenized into the cache, and a file of tokens is read as it is."""
        if path.suffix not in (".bin", ".npy"):
            parts = (partial(self._encode_one, part) for part in between_words(pieces(path)))
            return self._load_cached_shard([stamp(path)], chain([self._beginning], parts), most)
        shard = open_shard(path, self._problem.token_bits)
        self.stamps.append(stamp(path))
        if not shard.header_bytes and (bits := 8 * shard.dtype.itemsize) > 16:  # the file does not state this size
            self.stamps.append(str(bits))
            if self._problem.token_bits is None:
                self.guessed.setdefault(bits, path)
        return shard

    def documents(self, rows: Any) -> Iterator[list[int]]:
        """Yield the tokens of each document that is not empty, followed by the end-of-text token or a line feed."""
        for texts in self._read_texts(rows):
            yield from self._tokenize_documents(texts)

    def tokenize_document(self, text: str) -> list[int]:
        """Return the tokens of one document, as `documents` yields them."""
        return self._tokenize_documents([text])[0]

    def _read_texts(self, rows: Any) -> Iterator[list[str]]:
        column = self._problem.text_column
        for batch in rows.select_columns(column).with_format(None).iter(256):
            if texts := list(filter(None, batch[column])):
                yield texts

    def _tokenize_documents(self, texts: list[str]) -> list[list[int]]:
        end = getattr(self._tokenizer, "eos_token_id", None)
        separator = self._encode_one("\n") if end is None else [end]
        return [self._beginning + ids + separator for ids in self._encode(texts)]

    def _tokenize_and_join(self, texts: list[str]) -> list[int]:
        return list(chain.from_iterable(self._tokenize_documents(texts)))

    def _load_cached_shard(self, source: list[str], parts: Iterable[Part], most: int | None) -> TokenShard:
        self.stamps.append(key := joined([*source, self.tokenizer_stamp, *map(str, self._beginning)]))
        return cached_shard(key if most is None else f"{key}-{most}", parts, most)

    def _encode_one(self, text: str) -> list[int]:
        return self._encode([text])[0]

    def _encode(self, texts: list[str]) -> list[list[int]]:
        if self._tokenizer is None:
            return [list(text.encode()) for text in texts]
        return self._tokenizer(texts, add_special_tokens=False, return_attention_mask=False, verbose=False).input_ids

    @cached_property
    def _tokenizer(self) -> Any:
        """The tokenizer; None if the tokens are the bytes of UTF-8."""
        return load_tokenizer(self._problem)

    @cached_property
    def _beginning(self) -> list[int]:
        """The tokens that are inserted before each document and each text file."""
        return beginning_of(self._tokenizer) if self._problem.add_bos else []

    @cached_property
    def tokenizer_stamp(self) -> str:
        """A stamp that changes with the tokenizer's rules."""
        if (tokenizer := self._tokenizer) is None:
            return "bytes"
        backend = getattr(tokenizer, "backend_tokenizer", None)
        rules = backend.to_str() if backend else repr([sorted(tokenizer.get_vocab().items()), tokenizer.init_kwargs])
        return joined([library("transformers").__version__, rules, str(tokenizer.eos_token_id)])


def load_split(name: str, config: str | None, split: str, revision: str | None, streaming: bool = False) -> Any:
    """Load a split of a dataset from the Hub, a folder, files of records, or a `save_to_disk` folder."""
    datasets = library("datasets")
    path = Path(name)
    if (path / "dataset_dict.json").is_file():
        return datasets.load_from_disk(name)[split]
    if (path / "state.json").is_file():
        return {"train": datasets.load_from_disk(name)}[split]  # a single saved split counts as "train"
    for suffix in path.suffixes:
        if suffix in _BUILDERS:
            return datasets.load_dataset(_BUILDERS[suffix], data_files=name, split=split, streaming=streaming)
    return datasets.load_dataset(name, config, split=split, revision=revision, streaming=streaming)
