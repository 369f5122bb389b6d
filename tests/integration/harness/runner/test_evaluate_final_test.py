"""The summary has the saved model's metrics on the whole test set, and the curves those on a fair sample of it."""

from collections.abc import Iterator
from contextlib import nullcontext
from itertools import cycle
from pathlib import Path

import pytest
import torch
from composed import checked
from rich.console import Console
from safetensors.torch import load_file
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import IterableDataset, TensorDataset

from harness.data_files.phases import show_phases
from harness.problems.old_ways import OldWays
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.runner.evaluation.curves import Curves
from harness.runner.identity import describe_run
from harness.runner.run import train_and_evaluate
from harness.runner.setup import Setup
from harness.terminal.progress import Progress

SIZE = 600
FEATURES = torch.randn(SIZE, 4, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
FEATURES = FEATURES[FEATURES[:, 0].argsort()]
LABELS = (FEATURES[:, 0] > 0).long()  # sorted by class
ON_WORKERS = "hardware=cpu", "evaluate_on=workers"
WITH_FAULT = "hardware/compute=fixed", "checkpoint.every_epochs=0.1", "faults.times_s=[0.002]"
CACHING = f"problem.model={__name__}.Caching"


def make_model() -> nn.Module:
    return nn.Linear(4, 2)


def make_dataset() -> TensorDataset:
    return TensorDataset(FEATURES, LABELS)


class Sorted(IterableDataset):
    def __iter__(self) -> Iterator:
        return zip(FEATURES, LABELS, strict=True)


class Endless(IterableDataset):
    def __iter__(self) -> Iterator:
        return cycle(Sorted())


class Repeating(Endless):
    def __len__(self) -> int:
        return SIZE


class CountingBatches(Sorted):
    def __len__(self) -> int:
        return SIZE // 32


class Caching(nn.Linear):
    """Copies its weights in the first pass of eval mode."""

    def __init__(self) -> None:
        super().__init__(4, 2)
        self.cache = None

    def forward(self, features: torch.Tensor) -> torch.Tensor:
        if self.training or self.cache is None:
            weight = self.weight.clone()
            self.cache = None if self.training else weight
        return nn.functional.linear(features, weight if self.training else self.cache, self.bias)


class CachingInBuffer(Caching):
    def __init__(self) -> None:
        super().__init__()
        del self.cache
        self.register_buffer("cache", None, persistent=False)


class CachingInNewBuffer(nn.Linear):
    def __init__(self) -> None:
        super().__init__(4, 2)

    def forward(self, features: torch.Tensor) -> torch.Tensor:
        if not self.training and not hasattr(self, "cache"):
            self.register_buffer("cache", self.weight.clone(), persistent=False)
        return nn.functional.linear(features, self.weight if self.training else self.cache, self.bias)


class Synchronizing(nn.Linear):
    """Asks for process groups in every pass, as a metric of torchmetrics does."""

    def __init__(self) -> None:
        super().__init__(4, 2)

    def forward(self, features: torch.Tensor) -> torch.Tensor:
        torch.distributed.is_initialized()
        return super().forward(features)


class Damaged(TensorDataset):
    def __init__(self) -> None:
        super().__init__(FEATURES, LABELS)

    def __getitem__(self, index: int) -> tuple:
        if index == 7:
            raise OSError("a damaged file")
        return super().__getitem__(index)


def prepare(test_dataset: str, *more: str) -> tuple[Setup, list[str]]:
    problem = [f"problem.model={__name__}.make_model", f"problem.dataset={__name__}.make_dataset"]
    problem += ["problem=custom", "problem.loss=torch.nn.CrossEntropyLoss", "problem.dtype=float64"]
    problem += [f"problem.test_dataset={__name__}.{test_dataset}", "problem.evaluated_samples=16"]
    run = ["algorithm=all_reduce", "algorithm.learning_rate=0.1", "budget.steps=4", "budget.observations=2"]
    hardware = [] if ON_WORKERS[0] in more else ["hardware=sim_ethernet"]
    return checked(*problem, *run, *hardware, "hardware.num_workers=2", "baseline=none", "tracking=files", *more)


def train(setup: Setup, folder: Path) -> tuple[Outcome, nn.Module]:
    progress = Progress(Console(quiet=True))
    outcome = train_and_evaluate(setup, describe_run(setup, {}, None), progress, Curves(Record(folder)))
    assert outcome.failure is None
    model = make_model().double()
    model.load_state_dict(load_file(folder / "model.safetensors"))
    return outcome, model


@pytest.mark.parametrize(
    ("test_dataset", "more"),
    [
        ("make_dataset", ()),
        ("Sorted", ()),
        ("Repeating", ()),
        ("CountingBatches", ()),
        ("make_dataset", (f"problem.model={__name__}.CachingInNewBuffer",)),
        ("make_dataset", (CACHING,)),
        ("make_dataset", (f"problem.model={__name__}.CachingInBuffer",)),
        ("make_dataset", (f"problem.model={__name__}.Synchronizing", "budget.patience=100")),
        ("make_dataset", (f"problem.model={__name__}.Synchronizing", "budget.patience=100", *WITH_FAULT)),
        pytest.param("Sorted", (*ON_WORKERS, CACHING), marks=pytest.mark.slow),
    ],
)
def test_the_summary_has_the_whole_test_set(test_dataset: str, more: tuple[str, ...], tmp_path: Path) -> None:
    setup, notes = prepare(test_dataset, *more)
    outcome, model = train(setup, tmp_path)
    assert not any("measured on" in note for note in notes)
    assert outcome.summary["eval/loss"] == pytest.approx(cross_entropy(model(FEATURES), LABELS).item(), rel=1e-12)
    assert outcome.summary["eval/accuracy"] == (model(FEATURES).argmax(1) == LABELS).double().mean()
    assert outcome.rows[-1]["eval/loss"] == pytest.approx(setup.problem.evaluate(model)["eval/loss"], rel=1e-12)
    assert outcome.rows[-1]["eval/loss"] != outcome.summary["eval/loss"]


def test_curves_use_a_fair_sample_of_a_sorted_stream_unless_their_run_began_with_the_first() -> None:
    problem = prepare("Sorted", "problem.evaluated_samples=100")[0].problem
    model = make_model().double().requires_grad_(False)
    model.weight.zero_()
    model.bias.copy_(torch.tensor([1.0, 0.0]))  # it always answers with class 0
    # The standard error of a sample of 100 is 0.05.
    assert problem.evaluate(model)["eval/accuracy"] == pytest.approx((LABELS == 0).double().mean().item(), abs=0.15)
    assert problem._copy_with_old_ways(OldWays(has_old_test_samples=True)).evaluate(model)["eval/accuracy"] == 1


def test_an_endless_test_stream_is_cut_with_a_note(tmp_path: Path) -> None:
    setup, notes = prepare("Endless")
    outcome, model = train(setup, tmp_path)
    assert any("on the first 1,024 test samples" in note and "problem.evaluated_samples" in note for note in notes)
    read = torch.arange(1024) % SIZE
    expected = cross_entropy(model(FEATURES[read]), LABELS[read]).item()
    assert outcome.summary["eval/loss"] == pytest.approx(expected, rel=1e-12)


def test_the_first_reading_of_a_long_test_stream_shows_its_progress() -> None:
    percentages: list[int] = []
    with show_phases(lambda name: nullcontext(percentages.append)):
        prepare("Endless", "problem.evaluated_samples=100")
    assert set(percentages) == set(range(101))


@pytest.mark.slow(except_for=["main"])
@pytest.mark.parametrize("more", [(), ON_WORKERS], ids=["main", "workers"])
def test_a_sample_that_only_the_last_evaluation_reads_does_not_fail_the_run(more: tuple, tmp_path: Path) -> None:
    outcome, _ = train(prepare("Damaged", *more)[0], tmp_path)
    assert outcome.summary["eval/loss"] == outcome.rows[-1]["eval/loss"]
    assert "sample 7 of problem.test_dataset" in outcome.summary["run/warning"]
