"""The samples of `problem.streaming=true`: documents of a streamed set, tokenized and packed as they are read.

The samples are the same windows as without streaming, in the order of the files. `problem.max_samples` ends each pass.
If no test set is named, the first `problem.evaluated_samples` windows are held out, unless `problem.test_fraction=0`.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from typing import Any, override

import numpy as np
import torch.distributed as dist

from harness.data_files.stamps import joined, tree_stamp
from harness.data_files.tokens import Tokens
from harness.errors import UserError, require
from harness.problems.evaluation.tested_samples import FOR_SUMMARY
from harness.problems.streams.libraries import is_of_datasets, split_by_rank
from harness.problems.streams.stream import Stream
from harness.problems.users.huggingface.bad_lines import naming_bad_lines
from harness.problems.users.huggingface.corpus import Corpus, CorpusReader, Windows, load_split
from harness.problems.users.huggingface.libraries import loading
lazy from harness.problems.users.huggingface.causal_lm import CausalLM

_SHARDS_OF_RANK = 16  # a set that `save_to_disk` has written is cut for up to this many loaders of each worker


@dataclass(frozen=True)
class StreamedTokens:
    """Gives a stream of windows the interface of `Tokens` that `Windows` uses."""

    stream: Stream | list[np.ndarray]
    context: int

    def read(self, start: int, stop: int) -> np.ndarray:
        """Return the tokens of the sample that begins at the token `start`."""
        return self.stream[start // self.context]


def training_stream(problem: CausalLM) -> Stream:
    """Return the training samples. Without a test set, the first `evaluated_samples` of the split are held out."""
    start = problem.evaluated_samples if holds_out(problem) else 0
    stop = problem.max_samples and start + problem.max_samples  # None without `max_samples`
    return _open_stream(problem, problem.split, start, stop, problem.epoch_samples or problem.max_samples)


def streamed_corpus(problem: CausalLM, train: Stream) -> Corpus:
    """Return the first samples of the training stream, and the samples of the test set that are evaluated."""
    reader = CorpusReader(problem)
    context = problem.context
    if problem.test_path:
        tokens = reader.files(problem.test_path, "problem.test_path")
        test = Windows(tokens, 0, max(0, len(tokens) - 1) // context)
        require(test.num_samples > 0, "problem.context", f"must be below the {len(tokens):,} test tokens", context)
    elif problem.test_split or holds_out(problem):
        # One window beyond those of the summary shows that a named split has more.
        size = FOR_SUMMARY * problem.evaluated_samples + 1 if problem.test_split else problem.evaluated_samples
        make = partial(_PackedWindows, problem.without_data(), problem.test_split or problem.split, 0, size)
        stream = Stream(make, "problem.dataset", 0, head_samples=size)
        test = Windows(StreamedTokens(stream, context), 0, len(stream))
    else:
        test = Windows(Tokens([]), 0, 0)
    files = tree_stamp(os.path.expanduser(str(problem.dataset)), os.devnull)  # a data set on the Hub has no files
    version = joined([files, train.version, reader.tokenizer_stamp, *reader.stamps])
    return Corpus(Windows(StreamedTokens(train, context), 0, len(train)), test, version)


def choose_training_windows(problem: CausalLM) -> Windows:
    """Return the windows from which `train/loss` takes its samples: a fair sample of a stream, and otherwise all."""
    if problem.training_stream is None or problem._old_ways.has_first_training_samples:
        return problem._corpus.train
    sample = problem.training_stream.training_sample
    windows = sample.read(sample.positions)
    return Windows(StreamedTokens(windows, problem.context), 0, len(windows))


def packed(documents: Iterable[list[int]], context: int) -> Iterator[np.ndarray]:
    """Yield windows of `context` + 1 tokens. Tokens at the end that do not fill a window are dropped.

    >>> [each.tolist() for each in packed([[0, 1, 2], [3], [4, 5]], 2)]
    [[0, 1, 2], [2, 3, 4]]
    """
    tokens = chain.from_iterable(documents)
    window = list(islice(tokens, 1))
    while len(window := [*window[-1:], *islice(tokens, context)]) > context:  # neighbouring windows share one token
        yield np.array(window)


class _PackedWindows:
    """The windows `start` .. `stop` - 1 of a split, as an iterable dataset."""

    def __init__(self, problem: CausalLM, split: str, start: int, stop: int | None) -> None:
        self._problem = problem
        self._split = split
        self._start = start
        self._stop = stop
        self._reader = CorpusReader(problem)
        self._name = os.path.expanduser(str(problem.dataset))
        fix = "check it, problem.dataset_config, problem.dataset_revision and its splits, which a stream cannot slice"
        with naming_bad_lines(self._name, problem.text_column), loading("problem.dataset", problem.dataset, fix):
            self._rows = load_split(self._name, problem.dataset_config, split, problem.dataset_revision, streaming=True)
            self._check_column(next(iter(self._rows), {}))

    def __iter__(self) -> Iterator[np.ndarray]:
        problem = self._problem
        is_empty = True
        with naming_bad_lines(self._name, problem.text_column):
            for window in islice(packed(self._reader.documents(self._rows), problem.context), self._start, self._stop):
                is_empty = False
                yield window
        if is_empty:
            held_out = f" beyond the {self._start} that are held out" if self._start > 0 else ""
            split = f"the split {self._split} of problem.dataset={problem.dataset}"
            fix = "lower it, or take a longer text"
            raise UserError(f"{split} has no sample of problem.context={problem.context} tokens{held_out}: {fix}")

    def _check_column(self, first: dict[str, Any]) -> None:
        """Refuse a column that has no text in the first row. A stream may not know its columns earlier."""
        texts = [name for name, value in first.items() if isinstance(value, str | None)]
        rule = f"must be a column of text in {self._problem.dataset} ({', '.join(texts) or 'it has none'})"
        require(self._problem.text_column in texts, "problem.text_column", rule, self._problem.text_column)


class _PackedShare(_PackedWindows):
    """The windows of the documents that `datasets` gives to one rank and loader. Other documents are not tokenized.

    The first `held_out` windows are the test set. Any reader may meet their documents, and skips them by their text.
    """

    _loaded_rows: Any  # a loaded state of `_own_rows`, kept here since `datasets` returns it only after yielding a row
    _tokens: np.ndarray  # the tokens that were read, from the start of the next window on

    def __init__(self, problem: CausalLM, split: str, held_out: int) -> None:
        rule = "must be null for a stream with data=sharded, whose shares have no common first samples"
        require(problem.max_samples is None, "problem.max_samples", rule, problem.max_samples)
        super().__init__(problem, split, held_out, None)
        self._rows = self._rows.select_columns(problem.text_column).with_format(None)
        if not is_of_datasets(self._rows):
            self._rows = self._rows.to_iterable_dataset(min(len(self._rows), _SHARDS_OF_RANK * dist.get_world_size()))
        self._held_out = self._find_first_texts(held_out * problem.context + 1) if held_out else set()
        self._begin_pass()

    @override
    def __iter__(self) -> Iterator[np.ndarray]:
        context = self._problem.context
        texts = (text for text in self._read_texts(self._own_rows) if text not in self._held_out)
        while True:
            while len(self._tokens) > context:
                window = self._tokens[: context + 1].copy()
                self._tokens = self._tokens[context:]
                yield window
            text = next(texts, None)
            if text is None:
                break
            self._loaded_rows = None
            self._tokens = np.concatenate([self._tokens, self._reader.tokenize_document(text)])
        self._begin_pass()

    def state_dict(self) -> dict[str, Any]:
        """Return the position among the documents, and the tokens that were read but not yet yielded."""
        if not len(self._tokens):
            return {}
        return {"rows": self._loaded_rows or self._own_rows.state_dict(), "tokens": self._tokens.tobytes()}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned."""
        self._begin_pass()
        if state:
            self._own_rows.load_state_dict(state["rows"])
            self._loaded_rows = state["rows"]
            self._tokens = np.frombuffer(state["tokens"], np.int64)

    def _begin_pass(self) -> None:
        self._own_rows = split_by_rank(self._rows, dist.get_rank(), dist.get_world_size())
        self._loaded_rows = None
        self._tokens = np.empty(0, np.int64)

    def _read_texts(self, rows: Any) -> Iterator[str]:
        column = self._problem.text_column
        with naming_bad_lines(self._name, column):
            yield from (row[column] for row in rows if row[column])

    def _find_first_texts(self, num_tokens: int) -> set[str]:
        texts = set()
        for text in self._read_texts(self._rows):
            texts.add(text)
            num_tokens -= len(self._reader.tokenize_document(text))
            if num_tokens <= 0:
                break
        return texts


def _open_stream(problem: CausalLM, split: str, start: int, stop: int | None, length: int | None = None) -> Stream:
    make = partial(_PackedWindows, problem.without_data(), split, start, stop)
    make_divided = partial(_PackedShare, problem.without_data(), split, start)
    return Stream(make, "problem.dataset", 0, problem.evaluated_samples, length, make_divided=make_divided)


def holds_out(problem: CausalLM) -> bool:
    """Return whether the first windows of the training split are the test set."""
    return problem.test_fraction > 0 and not (problem.test_path or problem.test_split)
