"""Matrix completion: find L and R so that L_u . R_v is close to the known Z_uv, and predict the others.

    f(L, R) = 1/n sum over known (u, v) of (L_u . R_v - Z_uv)^2 / 2  +  l2/2 (|L|^2 + |R|^2)

The second problem of Hogwild! (Niu, Recht, Re, Wright, NIPS 2011, section 2, equation 5), divided by 2n: its mu is 2 n
l2. As in the paper, the regulariser is split over the known entries, so that each touches only L_u and R_v: entry (u,
v) gets l2/2 (r_u |L_u|^2 + r_v |R_v|^2) with r_u = n / entries of user u. Jellyfish (Recht, Re, Mathematical
Programming Computation 2013) solves the same problem without conflicts.
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields
from functools import cached_property
from pathlib import Path
from statistics import fmean
from typing import ClassVar, override

import numpy as np
import torch
from torch import nn
from torch.nn.functional import embedding

from harness.data_files import datasets, ratings
from harness.data_files.kept import Arrays
from harness.data_files.known_ratings import Ratings, numbered
from harness.data_files.user_names import format_user
from harness.errors import UserError, require
from harness.kernels.factorization import FactorizationKernel, predictions
from harness.kernels.minibatch import FACTOR_PASS
from harness.kernels.sparse_linear import SQUARES
from harness.problems.batch import Samples
from harness.problems.built_in.generated import load_or_generate
from harness.problems.built_in.synthetic import low_rank_ratings
from harness.problems.hints import Suggestion
from harness.problems.native_loss import NativeLoss, NativePass
from harness.rules import BelowOne, Count, Natural, NonNegative, Several

_RatingSet = tuple[torch.Tensor, torch.Tensor]  # ratings in the form of `MatrixCompletion.rows` and `.values`
_Sets = tuple[int, int, _RatingSet, _RatingSet]  # number of users, number of items, training set, held-out set
_START = 0.1  # standard deviation of the initial L_u . R_v: small, but not so small that learning takes long to begin
_PRIOR = 9.0  # for a file, l2 defaults to this divided by the number of training ratings; measured on MovieLens 100K


class FactorModel(nn.Module):
    """L and R, initially small: parameters `users`, shape (users, rank), and `items`, shape (items, rank)."""

    def __init__(
        self, num_users: int, num_items: int, rank: int, dtype: torch.dtype, device: torch.device, seed: int
    ) -> None:
        super().__init__()
        generator = torch.Generator().manual_seed(seed)
        scale = (_START / rank**0.5) ** 0.5  # L_u . R_v has the standard deviation scale^2 sqrt(rank)
        both = scale * torch.randn(num_users + num_items, rank, generator=generator, dtype=dtype)
        self.users = nn.Parameter(both[:num_users].to(device, copy=True))
        self.items = nn.Parameter(both[num_users:].to(device, copy=True))

    def forward(self, users: torch.Tensor, items: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return L_u and R_v of a batch, shape (batch, rank) each."""
        return embedding(users, self.users), embedding(items, self.items)


@dataclass(frozen=True)
class MatrixCompletion(NativeLoss):
    """Low-rank factors of a matrix of ratings.

    Users and items are numbered by the training set; held-out ratings of other users and items are left out, since
    there is nothing to predict them from.

    Args:
        path: ratings (see `harness.data_files.ratings`); None for synthetic ones.
        download: whether to download files that are not on this computer.
        center: whether to subtract the mean of the training ratings from all ratings of a file (synthetic ones have
            mean 0).
        test_fraction: the fraction of ratings held out.
        rank: the number of columns of L and R.
        l2: factor of (|L|^2 + |R|^2) / 2 in the objective.
        synthetic_users: without a `path`, the number of rows of the planted matrix.
        synthetic_items: without a `path`, the number of columns of the planted matrix.
        synthetic_ratings: without a `path`, the number of known entries, held-out ones included.
        synthetic_rank: the rank of the planted matrix.
        synthetic_noise: the standard deviation of the noise; the planted entries have standard deviation 1.
        synthetic_user_exponent: the number of ratings of the k-th most active user is proportional to k^-exponent.
        synthetic_item_exponent: the number of ratings of the k-th most rated item is proportional to k^-exponent.
        seed: the seed of the synthetic ratings, and of the choice of held-out ratings.
    """

    loss_reads: ClassVar[tuple[str, ...]] = ("_sets", "rarity")

    path: str | None
    download: bool
    center: bool
    test_fraction: BelowOne
    rank: Count
    l2: NonNegative
    synthetic_users: Several
    synthetic_items: Several
    synthetic_ratings: Several
    synthetic_rank: Count
    synthetic_noise: NonNegative
    synthetic_user_exponent: NonNegative
    synthetic_item_exponent: NonNegative
    seed: Natural

    def __post_init__(self) -> None:
        super().__post_init__()
        most = self.synthetic_users * self.synthetic_items // 2
        rule = f"must be <= synthetic_users x synthetic_items / 2 = {most}"
        require(self.synthetic_ratings <= most, "problem.synthetic_ratings", rule, self.synthetic_ratings)

    @property
    @override
    def num_samples(self) -> int:
        return len(self.values)

    @property
    def num_users(self) -> int:
        """The number of users, which are the rows of L."""
        return self._sets[0]

    @property
    def num_items(self) -> int:
        """The number of items, which are the rows of R."""
        return self._sets[1]

    @property
    def rows(self) -> torch.Tensor:
        """Each training rating's two row numbers in L stacked on R: u and num_users + v, int32, shape (samples, 2)."""
        _, _, (train_rows, _), _ = self._sets
        return train_rows

    @property
    def values(self) -> torch.Tensor:
        """The value Z_uv of each training rating, of `dtype`, shape (samples,)."""
        _, _, (_, train_values), _ = self._sets
        return train_values

    @cached_property
    @override
    def user_of_sample(self) -> np.ndarray:
        return self.rows[:, 0].numpy(force=True)

    @override
    def list_training_users(self) -> list[str]:
        return super().list_training_users() if self.path is None else self._ids_of_users[0]

    @override
    def list_all_users(self) -> list[str]:
        return super().list_all_users() if self.path is None else self._ids_of_users[1]

    @cached_property
    def _ids_of_users(self) -> tuple[list[str], list[str]]:
        """The file's id for each row of L, and the ids of all its users."""
        all_ratings = ratings.read(self._file)
        names = ratings.read_user_names(self._file)
        ids = {user: format_user(names[user] if names else user) for user in np.unique(all_ratings.users).tolist()}
        train, _ = self._split(all_ratings)
        return [ids[user] for user in np.unique(train.users).tolist()], list(ids.values())

    @cached_property
    def rarity(self) -> torch.Tensor:
        """The regulariser's scale for each row of [L; R]: all ratings / the row's ratings, shape (users + items,)."""
        return self.kernel.rarity

    @cached_property
    @override
    def kernel(self) -> FactorizationKernel:
        return FactorizationKernel(self.rows, self.values, self.num_users + self.num_items, self.rank, self.l2)

    @override
    def suggest_defaults(self) -> list[Suggestion]:
        if self.path is None:
            return []
        l2 = float(f"{_PRIOR / self.num_samples:.2g}")  # rounded to two digits
        return [Suggestion("problem.l2", l2, f"that keeps {self.num_samples:,} real ratings from being overfitted")]

    @override
    def model_size(self) -> tuple[int, str]:
        length = self.num_users + self.num_items
        return length * self.rank * self.values.itemsize, f"{length:,} users and items at problem.rank={self.rank}"

    def build_model(self, device: torch.device, seed: int) -> FactorModel:
        """Return random factors, drawn on the CPU, so that they are equal on every device."""
        return FactorModel(self.num_users, self.num_items, self.rank, self.values.dtype, device, seed)

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return rows of [L; R], ratings and, with a regulariser, the rarities of these rows."""
        rows = self.rows[samples]  # (batch, 2)
        values = self.values[samples]
        return (rows, values, self.rarity[rows]) if self.l2 else (rows, values)

    @override
    def describe_pass(self) -> NativePass:
        shapes: list[tuple[int, ...]] = [(self.num_users, self.rank), (self.num_items, self.rank)]
        return NativePass(FACTOR_PASS, FactorModel, shapes, SQUARES, self.l2)

    @override
    def data_of_pass(self, rows: tuple[torch.Tensor, ...] | None) -> Sequence[torch.Tensor]:
        # The compiled pass looks up rarities in the whole table, so it takes only the rows and ratings of a batch.
        return (self.rarity, *rows[:2]) if rows else (self.rarity, self.rows, self.values)

    def torch_loss(self, model: nn.Module, samples: Samples) -> torch.Tensor:
        """Return half the mean squared error over the batch, plus its part of the regulariser."""
        rows, values, *rarities = self.rows_of(samples)  # `gather` adds the rarities only with a regulariser
        left, right = model(rows[:, 0], rows[:, 1] - self.num_users)  # (batch, rank) each
        errors = (left * right).sum(1) - values  # (batch,)
        mean = 0.5 * errors.square().mean()
        if not rarities:
            return mean
        squared_norms = torch.stack([left, right], 1).square().sum(2)  # |L_u|^2 and |R_v|^2, shape (batch, 2)
        return mean + 0.5 * self.l2 * (rarities[0] * squared_norms).sum(1).mean()

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the objective, and for held-out ratings half the mean squared error and its root."""
        return self.evaluate_ensemble([model])

    @torch.no_grad()
    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        flat_models = [torch.cat([part.detach().cpu().reshape(-1) for part in model.parameters()]) for model in models]
        _, _, train, (test_rows, test_values) = self._sets
        penalty = 0.5 * self.l2 * fmean(float(weights.double().square().sum()) for weights in flat_models)
        metrics = {"train/loss": 0.5 * self._compute_mean_square(flat_models, *train) + penalty}
        if len(test_values):
            square = self._compute_mean_square(flat_models, test_rows, test_values)
            metrics |= {"eval/loss": 0.5 * square, "eval/rmse": square**0.5}
        return metrics

    @override
    def data_version(self) -> str:
        if self.path is None:
            return ""
        stat = self._file.stat()
        return f"{stat.st_size} {stat.st_mtime_ns}"

    @override
    def notices(self) -> list[str]:
        _ = self._sets  # reads the file, which fills `_file_notes`
        return list(self._file_notes)

    @cached_property
    def _file_notes(self) -> list[str]:
        """The warnings about the file, which `_sets` adds as it reads it."""
        return []

    def _compute_mean_square(self, models: Sequence[torch.Tensor], rows: torch.Tensor, values: torch.Tensor) -> float:
        predicted = torch.stack([predictions(rows, weights, self.rank).double() for weights in models])
        errors = predicted.mean(0) - values.double()
        return float(errors.square().mean())

    @cached_property
    def _file(self) -> Path:
        assert self.path is not None
        return datasets.find(self.path, self.download)

    @cached_property
    def _sets(self) -> _Sets:
        """The numbers of users and items, then the training and held-out ratings, each as rows of [L; R] and values."""
        if self.path is not None:
            all_ratings, notes = ratings.read_with_notes(self._file)
            self._file_notes[:] = notes  # in place, since the dataclass is frozen
            return self._divide_ratings(all_ratings)

        def generate() -> Arrays:
            num_users, num_items, (rows, values), (test_rows, test_values) = self._divide_ratings(self._generate())
            parts = {"rows": rows, "values": values, "test_rows": test_rows, "test_values": test_values}
            return {"counts": np.array([num_users, num_items])} | {name: part.numpy() for name, part in parts.items()}

        synthetic = [getattr(self, field.name) for field in fields(self) if field.name.startswith("synthetic_")]
        data = load_or_generate(("ratings", self.dtype, self.seed, self.test_fraction, *synthetic), generate)
        num_users, num_items = data["counts"].tolist()
        return num_users, num_items, (data["rows"], data["values"]), (data["test_rows"], data["test_values"])

    def _divide_ratings(self, all_ratings: Ratings) -> _Sets:
        train, test = self._split(all_ratings)
        mean = train.values.mean() if self.center and self.path is not None else 0.0
        users, items = (numbered(ids)[0] for ids in (train.users, train.items))  # the distinct ids, ascending
        test = test[np.isin(test.users, users) & np.isin(test.items, items)]
        train_set, test_set = (self._convert_to_rows(part, users, items, mean) for part in (train, test))
        return len(users), len(items), train_set, test_set

    def _split(self, all_ratings: Ratings) -> tuple[Ratings, Ratings]:
        num_held_out = round(self.test_fraction * len(all_ratings))
        if num_held_out == len(all_ratings):
            fault = f"problem.test_fraction={self.test_fraction} leaves nothing of {len(all_ratings)} ratings"
            raise UserError(f"{fault}: lower it")
        is_held_out = np.zeros(len(all_ratings), bool)
        is_held_out[np.random.default_rng(self.seed).permutation(len(all_ratings))[:num_held_out]] = True
        return all_ratings[~is_held_out], all_ratings[is_held_out]

    def _convert_to_rows(self, part: Ratings, users: np.ndarray, items: np.ndarray, mean: float) -> _RatingSet:
        """Replace the ids of users and items by their row numbers in [L; R], and subtract `mean` from the ratings."""
        columns = [np.searchsorted(users, part.users), len(users) + np.searchsorted(items, part.items)]
        rows = torch.from_numpy(np.stack(columns, axis=1).astype(np.int32))
        return rows, torch.from_numpy(part.values - mean).to(getattr(torch, self.dtype))

    def _generate(self) -> Ratings:
        sizes = self.synthetic_users, self.synthetic_items, self.synthetic_ratings, self.synthetic_rank
        exponents = self.synthetic_user_exponent, self.synthetic_item_exponent
        return low_rank_ratings(*sizes, self.synthetic_noise, *exponents, self.seed)
