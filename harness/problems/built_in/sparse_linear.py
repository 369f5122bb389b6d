"""Linear models of two classes on sparse rows: the data, the model and the evaluation that all losses share."""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from math import sqrt
from pathlib import Path
from statistics import fmean
from typing import Annotated, ClassVar, override

import torch
from torch import nn
from torch.nn.functional import embedding_bag

from harness.data_files import datasets, libsvm
from harness.data_files.kept import Arrays
from harness.errors import UserError, require
from harness.kernels.minibatch import SPARSE_PASS
from harness.kernels.sparse_linear import SparseLinearKernel
from harness.kernels.sparse_rows import SparseRows
from harness.problems.batch import Layout, Samples
from harness.problems.built_in.generated import load_or_generate
from harness.problems.built_in.many_margins import compute_margins, count_lanes
from harness.problems.built_in.synthetic import Popularity, sparse_rows
from harness.problems.native_loss import NativeLoss, NativePass
from harness.rules import BelowOne, Natural, NonNegative, Several, Within

_SORTED_BEYOND_ERRORS = 4  # a file counts as sorted if the held-out class balance is off by this many standard errors
_MANY_NONZEROS = 1_000_000  # fewer are evaluated in a millisecond, one model at a time
_NONZEROS_PER_FEATURE = 32  # with fewer, laying the weights of several models side by side takes longer than it saves


class LinearModel(nn.Module):
    """The map x -> x . w, with one parameter `weight`, shape (features, 1), which starts at zero."""

    def __init__(self, num_features: int, dtype: torch.dtype, device: torch.device) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.zeros(num_features, 1, dtype=dtype, device=device))

    def forward(self, indices: torch.Tensor, values: torch.Tensor, offsets: torch.Tensor) -> torch.Tensor:
        """Return the margins of a batch of rows, as `SparseRows.gather` gives them, shape (batch,)."""
        return embedding_bag(indices, self.weight, offsets, mode="sum", per_sample_weights=values).squeeze(1)


@dataclass(frozen=True)
class SparseLinear(NativeLoss):
    """A linear model on sparse rows: f(w) = 1/n sum_i l(x_i . w, y_i) + l2/2 |w|^2, y_i = -1 or +1.

    Args:
        path: training set, LIBSVM text (see `harness.data_files.libsvm`); None for synthetic rows.
        test_path: test set; None to hold out the last rows of the training set.
        test_fraction: the fraction of rows held out if there is no `test_path`.
        download: whether to download files that are not on this computer.
        normalize: whether to divide each row by its Euclidean norm (synthetic rows have norm 1).
        l2: factor of |w|^2 / 2 in the objective.
        synthetic_samples: without a `path`, the number of rows to generate, held-out ones included.
        synthetic_features: without a `path`, the number of features.
        synthetic_nonzeros_per_sample: without a `path`, the mean number of nonzeros per row.
        synthetic_popularity: without a `path`, the distribution of features: zipf (as in text) or uniform.
        synthetic_label_noise: without a `path`, the probability that a label is flipped.
        seed: the seed of the synthetic rows.
    """

    loss_reads: ClassVar[tuple[str, ...]] = ("rows", "labels")

    path: str | None
    test_path: str | None
    test_fraction: BelowOne
    download: bool
    normalize: bool
    l2: NonNegative
    synthetic_samples: Several
    synthetic_features: Several
    synthetic_nonzeros_per_sample: Annotated[float, Within(1)]
    synthetic_popularity: Popularity
    synthetic_label_noise: Annotated[float, Within(0, 0.5)]
    seed: Natural

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.path is None:
            require(self.test_path is None, "problem.test_path", "needs problem.path", self.test_path)
        nonzeros = self.synthetic_nonzeros_per_sample
        most = self.synthetic_features / 2
        rule = f"must be <= synthetic_features / 2 = {most:g}"
        require(nonzeros <= most, "problem.synthetic_nonzeros_per_sample", rule, nonzeros)

    @property
    @abstractmethod
    def loss_code(self) -> int:
        """The code by which the native kernel identifies the loss."""

    @abstractmethod
    def pointwise(self, margins: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        """Return l(m, y) of each sample, shape (batch,), differentiable."""

    @cached_property
    def rows(self) -> SparseRows:
        """The training set."""
        train_rows, _ = self._sets[0]
        return train_rows

    @cached_property
    def labels(self) -> torch.Tensor:
        """The labels, -1 or +1, of `dtype`, shape (samples,)."""
        _, train_labels = self._sets[0]
        return train_labels

    @cached_property
    @override
    def kernel(self) -> SparseLinearKernel:
        return SparseLinearKernel(self.rows, self.labels, self.loss_code, self.l2)

    @property
    @override
    def num_samples(self) -> int:
        return len(self.rows)

    @override
    def model_size(self) -> tuple[int, str]:
        features = self.rows.num_features
        return features * self.rows.values.itemsize, f"{features:,} features, the largest feature index in the data,"

    @override
    def notices(self) -> list[str]:  # warns if the file is sorted by class, so that its last rows are a poor test set
        if self.path is None or self.test_path is not None or len(self._sets) < 2:
            return []
        (_, train), (_, held_out) = self._sets
        train_share, test_share = (float((labels > 0).double().mean()) for labels in (train, held_out))  # of class +1
        share = (train_share * len(train) + test_share * len(held_out)) / (len(train) + len(held_out))
        if abs(test_share - train_share) <= _SORTED_BEYOND_ERRORS * sqrt(share * (1 - share) / len(held_out)):
            return []
        fault = f"problem.test_fraction={self.test_fraction} holds out the last rows"
        balance = f"{test_share:.0%} are of the second class, and {train_share:.0%} of the others"
        return [f"{fault}, of which {balance}: the file is sorted, shuffle its lines (`shuf`)"]

    def build_model(self, device: torch.device, seed: int) -> LinearModel:
        """Return a model of zeros, whatever the seed."""
        return LinearModel(self.rows.num_features, self.rows.values.dtype, device)

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the rows, as `SparseRows.gather` does, and the labels."""
        return *self.rows.gather(samples), self.labels[samples]

    def layout(self, samples: torch.Tensor) -> Layout:
        """Compute the shapes and dtypes of `gather` with NumPy, since the simulator charges for torch's operators."""
        indptr = self.rows.indptr.numpy(force=True)
        numbers = samples.numpy(force=True)
        nonzeros = int((indptr[numbers + 1] - indptr[numbers]).sum())
        index_dtype, value_dtype, offset_dtype, label_dtype = (tensor.dtype for tensor in self._first_row)
        per_nonzero = (nonzeros,)
        per_row = (len(samples),)
        return [(per_nonzero, index_dtype), (per_nonzero, value_dtype), (per_row, offset_dtype), (per_row, label_dtype)]

    @override
    def part(self, rows: tuple[torch.Tensor, ...], start: int, stop: int) -> tuple[torch.Tensor, ...]:
        indices, values, offsets, labels = rows
        begin = int(offsets[start])
        end = int(offsets[stop]) if stop < len(offsets) else len(indices)
        return indices[begin:end], values[begin:end], offsets[start:stop] - begin, labels[start:stop]

    @override
    def describe_pass(self) -> NativePass:
        return NativePass(SPARSE_PASS, LinearModel, [(self.rows.num_features, 1)], self.loss_code, self.l2)

    @override
    def data_of_pass(self, rows: tuple[torch.Tensor, ...] | None) -> Sequence[torch.Tensor]:
        return rows or (self.rows.indices, self.rows.values, self.rows.indptr, self.labels)

    def torch_loss(self, model: nn.Module, samples: Samples) -> torch.Tensor:
        """Return the mean of l over the batch, plus the regulariser."""
        *rows, labels = self.rows_of(samples)
        mean = self.pointwise(model(*rows), labels).mean()
        return mean + 0.5 * self.l2 * next(model.parameters()).square().sum() if self.l2 else mean

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the objective over the training set; for a test set, the mean of l and the accuracy."""
        return self.evaluate_ensemble([model])

    def together(self, margins: torch.Tensor) -> torch.Tensor:
        """Return the margins of an ensemble's mean prediction, shape (batch,), from shape (models, batch)."""
        return margins.mean(0)

    @torch.no_grad()
    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        flat_models = [next(model.parameters()).detach().cpu().view(-1) for model in models]
        set_margins = [self._compute_joint_margins(rows, flat_models) for rows, _ in self._sets]
        return self._compute_metrics(flat_models, set_margins)

    @property
    @override
    def models_per_pass(self) -> int:
        nonzeros = len(self.rows.values)
        is_worth_it = nonzeros >= max(_MANY_NONZEROS, _NONZEROS_PER_FEATURE * self.rows.num_features)
        return count_lanes(self.rows.values.dtype) if is_worth_it and not self.runs_user_code else 1

    @override
    def begin_evaluations(self, models: Sequence[torch.Tensor]) -> list[Callable[[], dict[str, float]]]:
        set_margins = compute_margins([rows for rows, _ in self._sets], models)  # for each set, shape (models, samples)
        by_model = zip(models, *set_margins, strict=True)
        return [partial(self._compute_metrics, [weights], margins) for weights, *margins in by_model]

    def _compute_metrics(self, models: Sequence[torch.Tensor], set_margins: Sequence[torch.Tensor]) -> dict[str, float]:
        """Return the metrics of a model or an ensemble, given its weights and its margins on each set."""
        penalty = 0.5 * self.l2 * fmean(float(weights.double().square().sum()) for weights in models)
        (_, train_labels), *test_sets = self._sets
        metrics = {"train/loss": self._compute_mean_loss(set_margins[0], train_labels) + penalty}
        if test_sets:
            _, margins = set_margins
            _, test_labels = test_sets[0]
            metrics["eval/loss"] = self._compute_mean_loss(margins, test_labels)
            metrics["eval/accuracy"] = float(((margins >= 0) == (test_labels > 0)).double().mean())
        return metrics

    def _compute_joint_margins(self, rows: SparseRows, flat_models: Sequence[torch.Tensor]) -> torch.Tensor:
        """Return the margins of one model, or those of the mean prediction of several, shape (samples,)."""
        if 1 < len(flat_models) <= self.models_per_pass:  # one pass over the rows serves all models
            return self.together(compute_margins([rows], flat_models)[0].double())
        margins = [rows.margins(weights) for weights in flat_models]
        return margins[0] if len(margins) == 1 else self.together(torch.stack(margins).double())

    def _compute_mean_loss(self, margins: torch.Tensor, labels: torch.Tensor) -> float:
        return float(self.pointwise(margins.double(), labels.double()).mean())

    @override
    def data_version(self) -> str:
        stats = [path.stat() for path in self._paths]
        return " ".join(f"{stat.st_size} {stat.st_mtime_ns}" for stat in stats)

    @cached_property
    def _sets(self) -> list[tuple[SparseRows, torch.Tensor]]:
        """The training set, and the test set if there is one: rows and labels."""
        sets = self._split(*self._generate()) if self.path is None else self._read()
        dtype = getattr(torch, self.dtype)
        return [(rows.to(dtype), labels.to(dtype)) for rows, labels in sets if len(rows)]

    def _read(self) -> list[tuple[SparseRows, torch.Tensor]]:
        sets = libsvm.read(self._paths, getattr(torch, self.dtype), self.normalize)
        labels = libsvm.signs([labels for _, labels in sets], self._paths)
        rows = [rows for rows, _ in sets]
        return list(zip(rows, labels, strict=True)) if len(sets) == 2 else self._split(rows[0], labels[0])

    @cached_property
    def _paths(self) -> list[Path]:
        settings = [("problem.path", self.path), ("problem.test_path", self.test_path)]
        return [datasets.find(path, self.download, field) for field, path in settings if path is not None]

    def _generate(self) -> tuple[SparseRows, torch.Tensor]:
        sizes = self.synthetic_samples, self.synthetic_features, self.synthetic_nonzeros_per_sample
        settings = (*sizes, self.synthetic_label_noise, self.seed, self.synthetic_popularity)

        def generate() -> Arrays:
            rows, labels = sparse_rows(*settings)
            values = rows.values.to(getattr(torch, self.dtype))
            parts = {"indptr": rows.indptr, "indices": rows.indices, "values": values, "labels": labels}
            return {name: part.numpy() for name, part in parts.items()}

        data = load_or_generate(("sparse rows", self.dtype, *settings), generate)
        return SparseRows(data["indptr"], data["indices"], data["values"], self.synthetic_features), data["labels"]

    def _split(self, rows: SparseRows, labels: torch.Tensor) -> list[tuple[SparseRows, torch.Tensor]]:
        held_out = round(self.test_fraction * len(rows))
        train = len(rows) - held_out
        if not train:
            raise UserError(f"problem.test_fraction={self.test_fraction} leaves nothing of {len(rows)} rows: lower it")
        return [(rows.part(0, train), labels[:train]), (rows.part(train, len(rows)), labels[train:])]
