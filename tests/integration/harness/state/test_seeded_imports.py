"""All processes of a run get the data that a module draws at import, and `result.model` warns a caller with others."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from commands import python
from small_study import run_study, write_study

from harness.problems.named.targets import imported
from harness.state import seeded_imports

SPLIT = """
import torch
from harness.problems.users.custom.supervised import Supervised
everything = torch.utils.data.TensorDataset(torch.randn(200, 256), torch.randint(4, (200,)))
parts = torch.utils.data.random_split(everything, [160, 40])
class Mine(Supervised):
    pass
def Net():
    return torch.nn.Linear(256, 4)
def dataset(part=0):
    return parts[part]
criterion = torch.nn.CrossEntropyLoss
"""
NAMES = """
import pathlib, torch
def Net():
    return torch.nn.Linear(12, 12)
def dataset():
    names = pathlib.Path("names.txt").read_text().split()
    return torch.utils.data.TensorDataset(torch.eye(12), torch.tensor([*map(list(set(names)).index, names)]))
criterion = torch.nn.CrossEntropyLoss
"""


def test_a_module_always_draws_the_same_numbers_of_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(seeded_imports, "random_modules", [])
    for name in ("drawing", "also_drawing"):
        code = "import random, numpy, torch\nnumbers = {random.random(), numpy.random.rand(), float(torch.rand(()))}"
        (tmp_path / f"{name}.py").write_text(code)
    (tmp_path / "not_drawing.py").write_text("numbers = set()")
    monkeypatch.syspath_prepend(tmp_path)

    def draw(name: str) -> set[float]:
        imported(f"{name}.numbers", "problem.dataset")
        return sys.modules.pop(name).numbers

    assert draw("drawing") == draw("drawing")
    assert draw("drawing").isdisjoint(draw("also_drawing"))
    before = torch.get_rng_state()
    draw("not_drawing")
    assert torch.equal(torch.get_rng_state(), before)


@pytest.mark.slow
@pytest.mark.parametrize("target", ["", "_target_: script.Mine"])
def test_real_workers_get_the_split_of_a_simulation(tmp_path: Path, target: str) -> None:
    write_study(tmp_path, SPLIT, "test_dataset: {_target_: script.dataset, part: 1}\n" + target)
    real = run_study(tmp_path, "hardware=cpu baseline=none", "real")
    simulated = run_study(tmp_path, "baseline=none", "simulated")
    assert real["eval/loss"] == pytest.approx(simulated["eval/loss"], rel=1e-5)  # float32 sums in another order


@pytest.mark.slow
def test_a_caller_is_warned_only_if_it_has_other_data(tmp_path: Path) -> None:
    def load_model(hash_seed: int) -> str:
        command = [sys.executable, "-c", "import twinclock; twinclock.load('runs/run', 'study').model"]
        environment = os.environ | {"PYTHONHASHSEED": str(hash_seed)}
        return subprocess.run(command, cwd=tmp_path, env=environment, check=True, capture_output=True, text=True).stderr

    write_study(tmp_path, NAMES)
    (tmp_path / "names.txt").write_text("ash beech birch cedar elm fir hazel larch maple oak pine yew")
    settings = "algorithm=sgd hardware=sim_cpu baseline=none tracking=files problem=mine hydra.run.dir=runs/run"
    script = f"import twinclock; twinclock.run(*{settings.split()}, config_dir='study')"
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, env=os.environ | {"PYTHONHASHSEED": "7"}, check=True)
    assert "PYTHONHASHSEED=7" in load_model(1)
    assert "Warning" not in load_model(7)
    (tmp_path / "names.txt").unlink()
    assert "Warning" not in load_model(1)


@pytest.mark.slow
def test_a_caller_does_not_load_a_slow_dataset(tmp_path: Path) -> None:
    write_study(
        tmp_path, NAMES.replace("    names =", "    time.sleep(2); print('loading')\n    names =") + "import time"
    )
    (tmp_path / "names.txt").write_text("ash beech birch cedar elm fir hazel larch maple oak pine yew")
    run_study(tmp_path, "baseline=none algorithm.batch_size=2")
    done = python("-c", "import twinclock; print(twinclock.load('runs/run', 'study').model)", cwd=tmp_path)
    assert done.stdout.startswith("Linear("), done
