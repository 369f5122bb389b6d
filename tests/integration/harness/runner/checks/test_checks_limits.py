"""Our checks leave a user's work alone: they follow the four rules of CONTRIBUTING.md."""

import json
import re
import shutil
from collections import Counter
from itertools import groupby
from pathlib import Path

import pytest
import torch
from commands import CALIBRATION, ROOT, command, python
from own_losses import by_pytorch, padded, problem_of, tagger, tokens
from own_models import by_twinclock, checked
from small_study import CHOICES, run_study, write_study
from torch import nn

from harness.runner.evaluation.code_caveats import list_code_caveats
from harness.state.kept_attributes import KeptAttributes
from harness.state.stateful import is_plain

STEPS = 16  # no dry run makes this many passes with one model or one loss
NOTING = """
import uuid
import torch
from torch import nn

def note(*words):
    with open("events.txt", "a") as file:
        file.write(" ".join(words) + "\\n")

class Noting(nn.Module):
    def __init__(self):
        super().__init__()
        self.token = uuid.uuid4().hex
        self.steps = 0
        note("build", type(self).__name__, self.token)

    def note_pass(self):
        self.steps += self.training
        note("train" if self.training else "eval", type(self).__name__, self.token)

class Net(Noting):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 3))

    def forward(self, x):
        self.note_pass()
        return self.layers(x)

class criterion(Noting):
    def forward(self, scores, labels):
        self.note_pass()
        return nn.functional.cross_entropy(scores, labels)

class dataset:
    def __init__(self):
        note("build", "dataset", "-")
        self.x = torch.randn(4 * 2 * 16, 8, generator=torch.Generator().manual_seed(0))

    def __len__(self):
        return len(self.x)

    def __getitem__(self, index):
        return self.x[index], self.x[index, :3].argmax()

    def __getitems__(self, indices):
        note("read" if len({*indices}) == len(indices) else "repeat", "dataset", "-")
        return [self[index] for index in indices]
"""
LETTERS = {"eval": "e", "read": "", "repeat": "!", "build Net": "M", "build criterion": "L", "build dataset": "D"}
CHECKS = "[DMLte]+"  # the builds and the dry runs before any training, and the warm-up of the first one
TRAINING = "T[TMe]*"  # evaluation builds a model too
FURTHER = f"[DMLt]+{TRAINING}"  # each further training builds its own parts, and warms up with a model that it drops
ONCE = f"{CHECKS}{TRAINING}"


def take_events(folder: Path) -> str:
    """Return a letter for each series of equal events. "T" is a training, and "t" any other pass in train mode."""
    file = folder / "events.txt"
    events = [line.split() for line in file.read_text().splitlines()]
    file.unlink()
    passes = Counter(token for event, _, token in events if event == "train")
    letters = ""
    for event, part, token in events:
        if event == "train":
            letters += "T" if passes[token] >= STEPS else "t"
        else:
            letters += LETTERS[f"build {part}" if event == "build" else event]
    return "".join(letter for letter, _ in groupby(letters))


@pytest.mark.slow(except_for=["simulated"])
@pytest.mark.parametrize(
    ("settings", "allowed"),
    [
        pytest.param("baseline=none", ONCE, id="simulated"),
        pytest.param("baseline=none hardware=cpu", ONCE, id="real"),
        pytest.param("baseline=none hardware=cpu algorithm=fsdp", f"{ONCE}[MLe]*", id="split"),
        pytest.param("", f"{ONCE}({FURTHER})+", id="simulated with a baseline"),
        pytest.param("hardware=cpu", f"{ONCE}({FURTHER})+", id="real with a baseline"),
    ],
)
def test_no_dry_run_in_train_mode_follows_the_start_of_training(tmp_path: Path, settings: str, allowed: str) -> None:
    write_study(tmp_path, NOTING, "minibatch_size: 4")
    run_study(tmp_path, f"budget.epochs=1 {settings}")
    events = take_events(tmp_path)
    assert re.fullmatch(allowed, events), events


WITH_STORED_CALIBRATION = f"""
import pathlib, runpy
from harness.records import stored_calibration  # a twin with a named calibration would time nothing
stored_calibration._name_file = lambda cpus: pathlib.Path("stored.yaml").absolute()
stored_calibration.VARIABLE = "TWINCLOCK_TEST_CALIBRATION"
runpy.run_path({str(ROOT / "run.py")!r}, run_name="__main__")
"""


@pytest.mark.slow
@pytest.mark.parametrize(("baseline", "num_trainings"), [("none", 1), ("auto", 3)])
def test_a_twin_times_its_steps_before_any_training(tmp_path: Path, baseline: str, num_trainings: int) -> None:
    write_study(tmp_path, NOTING, "minibatch_size: 4")
    shutil.copy(CALIBRATION, tmp_path / "stored.yaml")
    settings = f"algorithm=all_reduce hardware=sim_here budget.epochs=1 budget.observations=2 baseline={baseline}"
    done = python("-c", WITH_STORED_CALIBRATION, *CHOICES, *settings.split(), cwd=tmp_path, PYTHONHASHSEED="0")
    assert done.returncode == 0, done.stderr
    events = take_events(tmp_path)
    timings = "([DMLt]+T)+"  # their models are not evaluated
    simulations = f"([MLt]+T[TM]*e[TMe]*){{{num_trainings}}}"
    assert re.fullmatch(f"{CHECKS}{timings}{simulations}", events), events


@pytest.mark.slow
@pytest.mark.parametrize(("baseline", "allowed"), [("baseline=none", ONCE), ("", f"{ONCE}({FURTHER})*")])
def test_a_resume_begins_with_the_same_checks(tmp_path: Path, baseline: str, allowed: str) -> None:
    write_study(tmp_path, NOTING, "minibatch_size: 4")
    run_study(tmp_path, f"budget.epochs=1 checkpoint.every_epochs=1 checkpoint.keep=1 {baseline}")
    take_events(tmp_path)
    done = command("resume=runs/run", "budget.epochs=2", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    events = take_events(tmp_path)
    assert re.fullmatch(allowed, events), events
    assert not [key for key in json.loads((tmp_path / "runs/run/summary.json").read_text()) if "rank 0" in key]


class Gate(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.gate = nn.Parameter(torch.zeros(2, 4))

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        self.last_gate = self.gate[0].detach()
        return hidden * self.gate[0].sigmoid() + self.gate[1]


def test_a_kept_view_of_a_sharded_parameter_does_not_fail_a_run() -> None:
    model = tagger(Gate())
    weights = by_twinclock(problem_of(model, padded(), tokens), "algorithm=fsdp")
    torch.testing.assert_close(weights, by_pytorch(model, padded(), tokens))


class ExitsWhenReadAgain(torch.utils.data.TensorDataset):
    is_closed = False

    def __getitem__(self, index: int) -> tuple:
        if self.is_closed:
            raise SystemExit("the store is closed")
        return super().__getitem__(index)


def test_a_check_for_a_caveat_may_fail() -> None:
    data = ExitsWhenReadAgain(*padded().tensors)
    problem = problem_of(tagger(), data, tokens)
    problem = problem_of(tagger(), data, tokens, test_dataset=problem.dataset)
    _ = problem.loss_terms
    data.is_closed = True
    assert list_code_caveats(problem) == []


class Link:
    def __init__(self, previous: Link | None) -> None:
        self.neighbours = [previous]
        self.visits = 0


def test_a_long_chain_of_objects_is_restored() -> None:
    first = last = Link(None)
    for _ in range(3000):
        last = Link(last)
    with KeptAttributes({"loss": last}):
        first.visits = 1
    assert first.visits == 0


class Options(dict):
    def __init__(self) -> None:
        self.__dict__ = self


def test_a_dict_may_be_its_own_table_of_attributes() -> None:
    loss = Link(None)
    loss.options = Options()
    with KeptAttributes({"loss": loss}):
        loss.visits = 1
    assert loss.visits == 0


def test_a_list_that_contains_itself_is_not_plain() -> None:
    cycle: list = [1]
    cycle.append({"again": cycle})
    assert not is_plain(cycle)


@pytest.mark.slow(except_for=["all_reduce"])
@pytest.mark.parametrize("algorithm", ["all_reduce", "fsdp", "pipeline algorithm.micro_batches=2", "tensor_parallel"])
def test_no_check_asks_for_a_sample_twice(algorithm: str) -> None:
    batches = []

    class Rows(torch.utils.data.TensorDataset):
        def __getitems__(self, indices: list[int]) -> list:
            batches.append(indices)
            return [self[index] for index in indices]

    lengths = [0] * (len(padded()) - 1) + [3]  # the only sample with labels would be the one to repeat
    problem = problem_of(tagger(), Rows(*padded(lengths).tensors), tokens)
    checked(problem, *f"algorithm={algorithm}".split())
    assert batches and all(len({*indices}) == len(indices) for indices in batches), batches
