"""An edit of data that only native code reads gives another stamp, and so a new baseline and a table of its own."""

import random
from pathlib import Path

import pytest
import torch
from commands import command
from composed import setup
from small_study import CHOICES, run_study, write_study
from torch.utils.data import Dataset, TensorDataset

import twinclock
from harness.problems.built_in.least_squares import LeastSquares
from harness.runner.sample_stamps import stamp_samples

VALUES = torch.randn(4096, 2, generator=torch.Generator().manual_seed(0))
LABELS = (VALUES[:, 0] > 0).long()
CODE = """
import torch
criterion = torch.nn.MSELoss
def Net():
    return torch.nn.Linear(1, 1)
def dataset(seed=0):
    rows = torch.from_file("rows.bin", size=128).view(64, 2) + seed
    return torch.utils.data.TensorDataset(rows[:, :1], rows[:, 1:])
"""


def make_tensors() -> Dataset:
    return TensorDataset(VALUES, LABELS)


def make_list() -> list:
    return list(zip(VALUES, LABELS, strict=True))


def make_stream():
    yield from make_list()


class Augmented(Dataset):
    def __len__(self) -> int:
        return len(VALUES)

    def __getitem__(self, index: int) -> tuple:
        return VALUES[index] + torch.rand(2), LABELS[index]


class Unseeded(Augmented):
    def __getitem__(self, index: int) -> tuple:
        return VALUES[index] + random.SystemRandom().random(), LABELS[index]


class OwnProblem(LeastSquares):
    @property
    def labels(self) -> torch.Tensor:
        return VALUES[: self.samples, 0]


def take_stamps(dataset: str) -> dict[str, str]:
    settings = ["problem=custom", "++problem.model={_target_:torch.nn.Linear,in_features:2,out_features:2}"]
    settings += [f"problem.dataset={__name__}.{dataset}", f"problem.test_dataset={__name__}.{dataset}"]
    settings += ["problem.loss=torch.nn.CrossEntropyLoss", "problem.evaluated_samples=64", "budget.steps=1"]
    return stamp_samples(setup(*settings, "algorithm=sgd", "hardware=sim_ethernet").problem)


@pytest.mark.parametrize(
    ("dataset", "edited"),
    [
        ("make_tensors", slice(77, 78)),
        *((name, slice(0, None, 16)) for name in ("make_list", "make_stream", "Augmented")),
    ],
    ids=str,
)
@pytest.mark.parametrize("column", ["VALUES", "LABELS"])
def test_an_edit_changes_the_stamps(dataset: str, edited: slice, column: str, monkeypatch: pytest.MonkeyPatch) -> None:
    before = take_stamps(dataset)
    assert before == take_stamps(dataset) and len(before) == 2
    tensor = globals()[column].clone()
    tensor[edited] = 1 - tensor[edited]
    monkeypatch.setitem(globals(), column, tensor)
    assert not before.items() & take_stamps(dataset).items()


def test_a_users_own_problem_has_a_stamp_of_what_its_loss_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = ["problem=least_squares", "problem.samples=256", "algorithm=sgd", "hardware=sim_ethernet"]
    assert stamp_samples(setup(*settings).problem) == {}
    settings.append(f"problem._target_={__name__}.OwnProblem")
    before = stamp_samples(setup(*settings).problem)
    monkeypatch.setitem(globals(), "VALUES", VALUES.flip(0))
    assert stamp_samples(setup(*settings).problem) != before


def test_rounding_and_unseeded_augmentation_are_no_edit(monkeypatch: pytest.MonkeyPatch) -> None:
    assert take_stamps("Unseeded") == take_stamps("Unseeded")
    before = take_stamps("make_tensors")
    monkeypatch.setitem(globals(), "VALUES", VALUES.nextafter(2 * VALUES))
    assert take_stamps("make_tensors") == before


@pytest.mark.slow
def test_runs_on_an_edited_file_share_no_baseline_and_no_row(tmp_path: Path) -> None:
    write_study(tmp_path, CODE)
    VALUES[:64].numpy().tofile(tmp_path / "rows.bin")
    first = run_study(tmp_path, "", "first")
    assert run_study(tmp_path, "", "again")["speedup/baseline_id"] == first["speedup/baseline_id"]
    run_study(tmp_path, "seed=1 baseline=none", "second")
    VALUES[64:128].numpy().tofile(tmp_path / "rows.bin")
    named = ["algorithm=all_reduce", "hardware=sim_ethernet", f"baseline='{first['speedup/baseline_id']}'"]
    assert "before problem.dataset changed" in command(*CHOICES, *named, cwd=tmp_path).stderr
    run_study(tmp_path, "seed=2 baseline=none", "edited")
    runs = twinclock.compare(*(tmp_path / "runs" / name for name in ("first", "second", "edited"))).runs
    assert runs[runs["algorithm"] == "all_reduce"].sort_values("seed")["problem.data_version"].tolist() == [1, 1, 2]


@pytest.mark.slow
def test_data_that_depend_on_the_seed_are_one_version(tmp_path: Path) -> None:
    write_study(tmp_path, CODE, "dataset: {_target_: script.dataset, seed: '${seed}'}")
    VALUES[:64].numpy().tofile(tmp_path / "rows.bin")
    for seed in range(2):
        run_study(tmp_path, f"seed={seed} baseline=none", str(seed))
    assert "problem.data_version" not in twinclock.compare(tmp_path / "runs/0", tmp_path / "runs/1").runs
