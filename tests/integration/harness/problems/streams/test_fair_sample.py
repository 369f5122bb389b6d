"""The `train/loss` of a stream is that of a fair sample, for which a bounded part of the stream is read."""

import itertools
import json
import pickle
from collections.abc import Iterator
from pathlib import Path

import own_streams
import pytest
import torch
from commands import command
from small_study import CHOICES, run_study, write_study
from stream_runs import composed
from torch.nn.functional import cross_entropy
from torch.utils.data import IterableDataset, default_collate

import twinclock
from harness.commands.tune.cases import Case
from harness.commands.tune.executing import run_case
from harness.commands.tune.folder import begin
from harness.commands.tune.journal import Journal
from harness.problems.old_ways import OldWays
from harness.problems.streams import fair_sample
from harness.problems.streams.stream import Stream
from harness.tuning.trials import Trial

CODE = """
import torch
def Net():
    return torch.nn.Linear(1, 1)
def dataset():
    for number in range(64):
        yield torch.ones(1), torch.tensor([float(number >= 16)])
def criterion(outputs, targets):
    return (targets + 0 * outputs).mean()
"""


class SortedFiles(IterableDataset):
    """Each of its four files has one class."""

    def __iter__(self) -> Iterator[tuple[torch.Tensor, int]]:
        for number in range(1024):
            yield own_streams.sample(number)[0], number // 256


def test_the_loss_is_that_of_all_files_unless_the_run_began_with_the_first() -> None:
    settings = f"problem.dataset={__name__}.SortedFiles", "problem.evaluated_samples=256"
    problem = composed("Endless", "sgd", *settings)[0].problem
    model = problem.build_model(torch.device("cpu"), 0).requires_grad_(False)
    model.last.bias[0] += 4  # the first file becomes easy, and the others hard
    inputs, labels = default_collate(list(SortedFiles()))
    losses = cross_entropy(model(inputs), labels, reduction="none")
    standard_error = losses.std().item() / 256**0.5
    assert problem.evaluate(model)["train/loss"] == pytest.approx(losses.mean().item(), abs=3 * standard_error)
    resumed = problem._copy_with_old_ways(OldWays(has_first_training_samples=True))
    assert resumed.evaluate(model)["train/loss"] == pytest.approx(losses[:256].mean().item(), rel=1e-12)


@pytest.mark.parametrize(
    ("length", "num_read"), [(None, 64 * 4), (100, 64 * 4), (256 * 4, 256 * 4), (256 * 4 + 1, 64 * 4)]
)
def test_an_endless_stream_is_read_up_to_a_limit(length: int | None, num_read: int) -> None:
    stream = Stream(itertools.count, "stream", 0, 4, length)
    assert stream.training_sample.num_read == num_read
    assert pickle.loads(pickle.dumps(stream)).training_sample.positions == stream.training_sample.positions


def test_a_stream_that_begins_again_is_read_for_its_length() -> None:
    assert Stream(lambda: itertools.cycle(range(100)), "stream", 0, 4, 100).training_sample.num_read == 100


def test_fewer_large_samples_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = Stream(own_streams.Endless, "stream", 0, 4)
    monkeypatch.setattr(fair_sample, "READ_BYTES", 10 * stream.sample_bytes)
    assert stream.training_sample.num_read == 10


def test_a_damaged_sample_ends_the_reading_since_the_run_may_not_need_it() -> None:
    assert Stream(own_streams.Broken, "stream", 0, 4).training_sample.num_read == 37


@pytest.mark.slow
def test_an_earlier_run_resumes_with_its_first_samples_and_is_kept_apart(tmp_path: Path) -> None:
    write_study(tmp_path, CODE, "epoch_samples: 64\nevaluated_samples: 16\nminibatch_size: 4")
    old = run_study(tmp_path, "baseline=none checkpoint.every_epochs=1 checkpoint.keep=1", "old")
    file = tmp_path / "runs/old/manifest.json"
    manifest = json.loads(file.read_text())
    del manifest["stream_samples"]
    manifest["versions"]["twinclock"] = "0.26.0"
    file.write_text(json.dumps(manifest))
    assert command("resume=runs/old", "budget.epochs=3", cwd=tmp_path).returncode == 0
    assert json.loads(file.with_name("summary.json").read_text())["train/loss"] == 0
    assert run_study(tmp_path, "seed=1 baseline=none", "new")["train/loss"] > 0.5
    runs = twinclock.compare(tmp_path / "runs/old", tmp_path / "runs/new").runs
    assert runs.sort_values("seed")["problem.code_version"].tolist() == [1, 2]
    named = ["algorithm=all_reduce", "hardware=sim_ethernet", f"baseline='{old['run/id']}'"]
    assert "same samples of the stream" in command(*CHOICES, *named, cwd=tmp_path).stderr


def test_an_earlier_tuning_resumes_with_its_first_samples(tmp_path: Path) -> None:
    overrides = ["problem=custom", "problem.model=own_streams.model", f"problem.dataset={__name__}.SortedFiles"]
    overrides += ["problem.loss=torch.nn.CrossEntropyLoss", "problem.evaluated_samples=16", "problem.epoch_samples=64"]
    overrides += ["algorithm=sgd", "algorithm.learning_rate=0.1", "hardware=sim_ethernet", "budget.epochs=1"]
    folder = begin(tmp_path, overrides)
    trial = Trial(Case(tuple(overrides), None), (), 0, 1.0, kind="curve")
    fair = run_case(Journal(folder).keep_definition(trial))
    arguments = json.loads((folder / "arguments.json").read_text())
    del arguments["stream_samples"]
    (folder / "arguments.json").write_text(json.dumps(arguments))
    journal = Journal(folder)
    journal.add(trial, fair)  # like a line of an earlier release, this one does not state the first samples
    resumed = journal.keep_definition(trial)
    assert journal.get(resumed) == fair
    assert resumed.case.stream_samples == "first" and run_case(resumed).curve[0] != fair.curve[0]
