"""Each rank has its own global state in the user's code, which checks, trials and evaluations leave alone."""

import importlib
import itertools
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from own_losses import problem_of
from own_models import GLOBAL_BATCH, LEARNING_RATE, assert_equal, by_twinclock, checked, executed
from safetensors.torch import load_file
from small_study import run_study, write_study

from harness.api.objects import write_object
from harness.problems.base import Problem
from harness.runner.evaluation.snapshots import Evaluator, group_by_point, join_snapshots
from harness.runner.program.making import make_program
from harness.state import global_search
from harness.state.users_globals import GlobalsScope, RankGlobals, isolate_globals, keep_globals

COMMON = """
import argparse, collections, dataclasses, functools, itertools
import numpy as np
import torch
from omegaconf import OmegaConf
from torch import nn
from torch.nn import functional as F

class Net(nn.Sequential):
    def __init__(self):
        torch.manual_seed(0)
        super().__init__(nn.Linear(4, 6), nn.Tanh(), nn.Linear(6, 4))
        self.double()

def dataset():
    inputs = torch.randn(36, 4, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    return torch.utils.data.TensorDataset(inputs, inputs.argmax(1))

def criterion(outputs, labels):
    return F.cross_entropy(outputs, labels) + count() * outputs.square().mean()
"""
NUMBER = "step = 0\ndef count():\n    global step\n    step += torch.is_grad_enabled()\n    return step"
COUNTERS = {
    "number": NUMBER,
    "undefined": "def count():\n    globals()['step'] = globals().get('step', 0) + 1\n    return step",
    "tensor": "STEP = torch.zeros(())\ndef count():\n    return STEP.add_(1)",
    "data of a tensor": "STEP = torch.zeros(())\ndef count():\n    return STEP.data.add_(1).clone()",
    "array": "STEP = np.zeros(5000)\ndef count():\n    STEP[7] += 1\n    return float(STEP[7])",
    "list": "LOG = []\ndef count():\n    LOG.append(None)\n    return len(LOG)",
    "deque": "LOG = collections.deque(maxlen=2)\ndef count():\n    LOG.append(None)\n    return len(LOG)",
    "dict": "N = {'a': collections.Counter()}\ndef count():\n    N['a']['b'] += 1\n    return N['a']['b']",
    "namespace": "ARGS = argparse.Namespace(step=0)\ndef count():\n    ARGS.step += 1\n    return ARGS.step",
    "omegaconf": "CFG = OmegaConf.create({'a': {'step': 0}})\ndef count():\n    CFG.a.step += 1\n    return CFG.a.step",
    "slots": """
@dataclasses.dataclass(slots=True)
class Config:
    step: int = 0
CFG = Config()
def count():
    CFG.step += 1
    return CFG.step
""",
    "class": "class Clock:\n    step = 0\ndef count():\n    Clock.step += 1\n    return Clock.step",
    "function": "def count():\n    count.step += 1\n    return count.step\ncount.step = 0",
    "default": "def count(steps=[0]):\n    steps[0] += 1\n    return steps[0]",
    "closure": """
def make_count():
    step = 0
    def count():
        nonlocal step
        step += 1
        return step
    return count
count = make_count()
""",
    "itertools": "STEPS = itertools.count(1)\ndef count():\n    return next(STEPS)",
    "module": """
class Clock(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("step", torch.zeros(()))
CLOCK = Clock()
def count():
    return CLOCK.step.add_(1).clone()
""",
    "late": """
step = 0
class Late:
    step = 0
def count():
    global step
    step += 1
    if step > 1:
        Late.step += 1
    return Late.step
""",
}
HOOK = """
FEATURES = {}
class Student(Net):
    def __init__(self):
        super().__init__()
        self[1].register_forward_hook(lambda layer, inputs, output: FEATURES.update(hidden=output))
Net = Student
def criterion(outputs, labels):
    return F.cross_entropy(outputs, labels) + F.mse_loss(outputs, FEATURES["hidden"][:, :4])
"""
IN_LAYER = """
passes = 0
class Fading(nn.Module):
    layers = 0
    def __init__(self):
        super().__init__()
        Fading.layers += 1
        self.depth = Fading.layers
    def forward(self, inputs):
        global passes
        passes += self.training
        return inputs * passes / self.depth
def Net():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 6), nn.Tanh(), nn.Linear(6, 4), Fading()).double()
criterion = F.cross_entropy
"""
IN_COLLATE = """
batches = 0
def collate(samples):
    global batches
    batches += 1
    inputs, labels = torch.utils.data.default_collate(samples)
    return inputs * min(1, batches / 3), labels
def read_step(outputs, labels):
    return step
"""
_NUMBERS = itertools.count()


@pytest.fixture
def write_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], Path]]:
    """Yield a function that writes a user's module with a new name."""
    monkeypatch.syspath_prepend(tmp_path)
    files = []

    def write(code: str) -> Path:
        files.append(tmp_path / f"users_code_{next(_NUMBERS)}.py")
        files[-1].write_text(COMMON + code)
        importlib.invalidate_caches()
        return files[-1]

    yield write
    for file in files:
        sys.modules.pop(file.stem, None)


def build_problem(file: Path) -> Problem:
    problem = problem_of(*(f"{file.stem}.{name}" for name in ("Net", "dataset", "criterion")))
    return replace(problem, tensor_plan_={"1": "column", "3": "row"} if IN_LAYER in file.read_text() else {})


def train_plainly(file: Path) -> tuple[dict[str, torch.Tensor], float]:
    """Return the weights and the loss after an epoch of plain PyTorch, in a fresh copy of the module."""
    script: dict = {"__name__": __name__}
    exec(file.read_text(), script)
    collate = script.get("collate", torch.utils.data.default_collate)
    model = script["Net"]()
    optimizer = torch.optim.SGD(model.parameters(), LEARNING_RATE)
    inputs, labels = script["dataset"]().tensors
    for rows in zip(inputs.split(GLOBAL_BATCH), labels.split(GLOBAL_BATCH), strict=True):
        optimizer.zero_grad()
        batch = collate(list(zip(*rows, strict=True)))
        script["criterion"](model(batch[0]), batch[1]).backward()
        optimizer.step()
    with torch.no_grad():
        inputs, labels = collate(list(zip(inputs, labels, strict=True)))
        return model.state_dict(), float(script["criterion"](model.eval()(inputs), labels))


@pytest.mark.parametrize("kind", COUNTERS)
def test_a_global_counter_trains_as_in_plain_pytorch(write_module: Callable, kind: str) -> None:
    file = write_module(COUNTERS[kind])
    problem = build_problem(file)
    for _ in range(2):  # the second training stands for a baseline or a trial
        assert_equal(by_twinclock(problem, "algorithm=all_reduce"), train_plainly(file)[0])


@pytest.mark.parametrize("algorithm", ["fsdp", "ddp"])
@pytest.mark.parametrize("code", [HOOK, COUNTERS["tensor"]], ids=["hook", "tensor"])
def test_ranks_keep_their_state_over_turns_inside_a_pass(write_module: Callable, code: str, algorithm: str) -> None:
    file = write_module(code)
    assert_equal(by_twinclock(build_problem(file), f"algorithm={algorithm}"), train_plainly(file)[0])


@pytest.mark.parametrize(
    ("settings", "replicas"),
    [("fsdp", 2), ("zero1", 2), ("tensor_parallel", 1), ("pipeline algorithm.micro_batches=1", 1)],
)
def test_the_checks_of_a_split_advance_no_counter_of_layers_or_passes(
    write_module: Callable, settings: str, replicas: int
) -> None:
    file = write_module(IN_LAYER)
    weights = by_twinclock(build_problem(file), *f"algorithm={settings}".split(), replicas=replicas)
    assert_equal(weights, train_plainly(file)[0])


def test_the_passes_that_count_labels_are_no_steps(write_module: Callable) -> None:
    file = write_module(f"""{IN_LAYER}
def criterion(outputs, labels):
    criterion.calls += 1
    return criterion.calls * F.cross_entropy(outputs, labels, ignore_index=1)
criterion.calls = 0
""")
    weights = []
    for counting in ("forward", "auto"):
        problem = replace(build_problem(file), counting=counting)
        weights.append(by_twinclock(problem, "algorithm=sgd", "algorithm.accumulate=2", workers=1))
    assert_equal(*weights)


def test_a_part_of_an_algorithm_has_its_class_attributes_to_itself(write_module: Callable) -> None:
    file = write_module("""
from twinclock import Schedule
criterion = F.cross_entropy
class InClass(Schedule):
    calls = []
    def shape(self, epochs, total_epochs):
        self.calls.append(None)
        return 0.5 ** len(self.calls)
class InObject(Schedule):
    calls = 0
    def shape(self, epochs, total_epochs):
        self.calls += 1
        return 0.5**self.calls
""")
    weights = []
    for name in ("InClass", "InObject"):
        schedule = f"algorithm.schedule._target_={file.stem}.{name}"
        weights.append(by_twinclock(build_problem(file), "algorithm=all_reduce", schedule))
    assert_equal(*weights)


def test_a_loss_gets_what_the_collate_fn_has_left_for_its_batch(write_module: Callable) -> None:
    file = write_module(f"""{NUMBER}
def collate(samples):
    global last_inputs
    last_inputs, labels = torch.utils.data.default_collate(samples)
    return last_inputs, labels
def criterion(outputs, labels):
    return count() * (outputs - last_inputs).square().mean()
""")
    problem = replace(build_problem(file), collate_fn=f"{file.stem}.collate")
    assert_equal(by_twinclock(problem, "algorithm=all_reduce"), train_plainly(file)[0])


@pytest.mark.parametrize("kind", ["number", "list", "tensor"])
def test_a_counter_does_not_make_a_loss_look_unsplittable(write_module: Callable, kind: str) -> None:
    _, notes = checked(build_problem(write_module(COUNTERS[kind])), "algorithm=all_reduce")
    assert not [note for note in notes if "split" in note]


def test_an_evaluation_sees_the_counter_of_its_snapshot(write_module: Callable) -> None:
    file = write_module(NUMBER)
    problem = build_problem(file)
    execution, _ = executed(problem, "algorithm=all_reduce")
    last = join_snapshots(group_by_point(execution.observations, 2)[-1])[0]
    evaluator = Evaluator(problem, 0)
    initial = evaluator.initial_metrics([0])
    assert evaluator.metrics(last)["train/loss"] == pytest.approx(train_plainly(file)[1], rel=1e-6)  # float32 sums
    assert evaluator.initial_metrics([0]) == initial


def test_what_happens_once_in_a_dry_run_reaches_all_ranks(write_module: Callable) -> None:
    plugin = write_module("")
    file = write_module(f"""
REGISTRY = {{}}
SIZES = []
PATTERN = None
plain_dataset = dataset
def dataset():
    SIZES.append(2.0)
    return plain_dataset()
@functools.cache
def load():
    global PATTERN
    PATTERN = __import__("re").compile("a")
def count():
    import {plugin.stem}
    load()
    return REGISTRY["weight"] * SIZES[0] * len(PATTERN.pattern)
""")
    plugin.write_text(f"import {file.stem}\n{file.stem}.REGISTRY['weight'] = 0.25")
    expected = train_plainly(write_module("def count():\n    return 0.5"))[0]
    assert_equal(by_twinclock(build_problem(file), "algorithm=all_reduce"), expected)


def test_what_a_cached_property_of_a_problem_sets_reaches_all_ranks(write_module: Callable) -> None:
    file = write_module("""
from own_models import Own
WORDS = {}
class Words(Own):
    @functools.cached_property
    def vocabulary(self):
        WORDS["a"] = 1
""")
    module = importlib.import_module(file.stem)
    with isolate_globals():
        _ = module.Words("float64", 0.1, 1, 0.1, 0.0, None).vocabulary
    assert module.WORDS == {"a": 1}


def test_a_pass_that_is_no_step_leaves_the_state_of_its_rank(write_module: Callable) -> None:
    module = importlib.import_module(write_module(NUMBER).stem)
    with GlobalsScope().active():
        module.count()
        with keep_globals():
            assert module.count() == 2
        assert module.step == 1
    assert module.step == 0


@pytest.mark.parametrize("kind", ["number", "class", "in a layer"])
def test_the_code_of_a_notebook_has_its_own_state_too(write_module: Callable, tmp_path: Path, kind: str) -> None:
    file = write_module(COUNTERS.get(kind, IN_LAYER))
    script: dict = {"__name__": "__main__"}
    exec(file.read_text(), script)
    objects = {"model": script["Net"](), "dataset": script["dataset"](), "loss_": script["criterion"]}
    nodes = {}
    for name, value in objects.items():
        nodes[name] = {"_target_": "harness.api.objects.loaded", "path": str(write_object(name, value, tmp_path))}
    problem = replace(build_problem(file), **nodes)
    assert_equal(by_twinclock(problem, "algorithm=fsdp"), train_plainly(file)[0])


def test_a_changed_tensor_that_is_too_large_is_refused_by_name(
    write_module: Callable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(global_search, "_COPIED_BYTES", 100)
    file = write_module("BANK = torch.zeros(100)\ndef count():\n    return BANK.add_(1).mean()")
    setup, _ = checked(build_problem(file), "algorithm=all_reduce")
    failure = setup.machine.execute(make_program(setup), lambda samples: None).failure
    assert f"global variable {file.stem}.BANK" in str(failure) and "real hardware" in str(failure)


def test_a_change_that_ranks_have_shared_unnoticed_is_named(write_module: Callable) -> None:
    file = write_module("BANK = np.zeros(5000)")
    module = importlib.import_module(file.stem)
    ranks = RankGlobals()
    with ranks.active():
        for rank in range(2):
            ranks.switch(rank)
            module.BANK[0] += 1
    assert ranks.list_shared() == [f"{file.stem}.BANK"] and not module.BANK.any()


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_a_command_with_a_baseline_trains_as_plain_pytorch(tmp_path: Path, hardware: str) -> None:
    write_study(
        tmp_path,
        COMMON + NUMBER + IN_COLLATE,
        "dtype: float64\ncollate_fn: script.collate\nmetrics: {step: script.read_step}",
    )
    settings = f"algorithm.batch_size={GLOBAL_BATCH // 2} algorithm.learning_rate={LEARNING_RATE} data.order=storage"
    summary = run_study(tmp_path, f"{settings} budget.epochs=1 hardware={hardware}")
    weights, _ = train_plainly(tmp_path / "study/script.py")
    assert_equal(load_file(tmp_path / "runs/run/model.safetensors"), dict(weights))
    assert summary["train/step"] == 3
