"""A multilayer perceptron that predicts one column of a table from the others."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Literal, override

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss

from harness.data_files.datasets import find
from harness.data_files.stamps import joined, stamp
from harness.errors import require
from harness.problems.built_in.mlp import MLP
from harness.problems.evaluation.classes import AT_ONCE, MeanOutput, MeanProbability, subset
from harness.problems.evaluation.tested_samples import count_tested_samples, note_untested_samples
from harness.problems.named.metrics import Measurement, build_metrics
from harness.problems.users.table.features import Encoded, encode
from harness.rules import BelowOne, Count, Natural, optional, reading_option


@dataclass(frozen=True)
class Table(MLP):
    """Cross entropy of classes, or the mean squared error of standardised labels.

    conf/problem/table.yaml describes the settings.
    """

    path: str | None
    label: str | None
    task: Literal["auto", "classification", "regression"]
    ignore: list[str]
    categorical: list[str]
    decimal: Literal["auto", "point", "comma"]
    test_path: str | None
    download: bool
    test_fraction: BelowOne
    evaluated_samples: Count
    seed: Natural
    user: str | None = optional(None)
    header: bool | None = optional(None)
    metrics: dict[str, Any] = optional({})
    keep_row_numbers: bool = reading_option(True)
    na_is_missing: bool = reading_option(True)

    def __post_init__(self) -> None:
        super().__post_init__()
        require(bool(self.path), "problem.path", "must name a CSV, Parquet or JSON Lines file", self.path)
        require(bool(self.label), "problem.label", "must be the name or position of the column to predict", self.label)

    @cached_property
    @override
    def train(self) -> tuple[torch.Tensor, ...]:
        return self._encoded.train

    @cached_property
    @override
    def user_of_sample(self) -> np.ndarray | None:
        return self._encoded.users

    @override
    def list_all_users(self) -> list[str]:
        return list(self._encoded.all_users)

    @property
    @override
    def outer_sizes(self) -> tuple[int, int]:
        return self.train[0].shape[1], self._encoded.num_outputs

    @override
    def objective(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return mse_loss(outputs[:, 0], targets) if targets.is_floating_point() else cross_entropy(outputs, targets)

    @property
    @override
    def shares_evaluation(self) -> bool:
        return False

    @torch.no_grad()
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the loss of both sets, the test accuracy or the test error in the label's own unit, and `metrics`."""
        device = next(model.parameters()).device
        scores = dict[str, float]()
        encoded = self._encoded
        has_test = len(encoded.test[1]) > 0
        sets = {"train": encoded.train, "eval": encoded.test} if has_test else {"train": encoded.train}
        for name, (features, labels) in sets.items():
            most = count_tested_samples(self, self.evaluated_samples) if name == "eval" else self.evaluated_samples
            rows = subset(len(labels), most, self.seed)
            outputs = torch.cat([model(features[part].to(device)).cpu() for part in rows.split(AT_ONCE)])
            targets = labels[rows].cpu()
            scores[f"{name}/loss"] = float(self.objective(outputs, targets))
        # The other metrics use the `outputs` and `targets` that the loop has left: the test set's, if there is one.
        if targets.is_floating_point():  # a regression: go back from standardised labels to their own unit
            outputs, targets = (values * encoded.scale + encoded.mean for values in (outputs[:, 0], targets))
            if has_test:
                scores["eval/rmse"] = encoded.scale * scores["eval/loss"] ** 0.5
        elif has_test:
            scores["eval/accuracy"] = float((outputs.argmax(1) == targets).double().mean())
        measurement = Measurement(build_metrics(self.metrics))
        measurement.add(outputs, targets)
        return scores | measurement.values("eval/" if has_test else "train/")

    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        return self.evaluate(MeanProbability(models) if self._encoded.num_outputs > 1 else MeanOutput(models))

    @override
    def data_version(self) -> str:
        return self._loaded[0]

    @property
    @override
    def _has_partial_curves(self) -> bool:
        return len(self._encoded.test[1]) > count_tested_samples(self, self.evaluated_samples)

    @override
    def notices(self) -> list[str]:
        return self._encoded.notices + note_untested_samples(self, self.evaluated_samples, len(self._encoded.test[1]))

    @property
    @override
    def _inert_settings(self) -> tuple[str, ...]:
        effects = {"keep_row_numbers": self._encoded.row_numbers, "na_is_missing": self._encoded.has_na_names}
        return tuple(name for name, has_effect in effects.items() if not has_effect)

    @property
    def _encoded(self) -> Encoded:
        return self._loaded[1]

    @cached_property
    def _loaded(self) -> tuple[str, Encoded]:
        """A stamp of the files and of how they were read, and the encoded rows."""
        paths = {"problem.path": self.path, "problem.test_path": self.test_path}
        files: list[Path] = [find(path, self.download, field) for field, path in paths.items() if path]
        stamps = list(map(stamp, files))
        encoded = encode(self, files)
        return joined([*stamps, *encoded.choices]), encoded
