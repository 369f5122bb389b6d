"""The usual idioms of wandb work wherever a user's code runs, or the user is told where they do."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

import pytest
from calling_wandb import ALGORITHM, PROBLEM
from commands import ROOT, command, python
from small_study import CHOICES, run_study, write_study

from harness.core.user_logs.logged import read_logged
from harness.environment.wandb_calls.receivers import EarlyReceiver, print_note
from harness.environment.wandb_calls.routing import EARLY, send_calls_to
from harness.errors import UserError

SMALL = ["hardware.num_workers=2", "budget.steps=4", "budget.observations=2"]
WITH_OWN_RUN = """
import os, torch, wandb
os.environ["WANDB_ERROR_REPORTING"] = "false"
run = wandb.init(project="mine", mode="offline")
def Net():
    return torch.nn.Linear(1, 1)
def dataset():
    return torch.utils.data.TensorDataset(torch.ones(64, 1), torch.ones(64, 1))
def criterion(outputs, targets):
    wandb.log({"by_module": 1, "text": "a", "output": outputs[0, 0]})
    run.log({"by_run": 2})
    wandb.summary["best"] = 3
    return (outputs - targets).square().mean()
"""
WITH_HOOK = """
import threading, torch, wandb
criterion = torch.nn.MSELoss
def dataset():
    return torch.utils.data.TensorDataset(torch.ones(64, 1), torch.ones(64, 1))
class Net(torch.nn.Linear):
    def __init__(self):
        super().__init__(1, 1)
    def forward(self, inputs):
        outputs = super().forward(inputs)
        caller = threading.get_ident()
        def report(gradient):
            wandb.log({"norm": gradient.norm(), "in_other_thread": threading.get_ident() != caller})
            wandb.run.summary["hooked"] = 1
        if outputs.requires_grad:
            outputs.register_hook(report)
        return outputs
"""


@pytest.mark.slow(except_for=["simulated"], all_cases=True)
@pytest.mark.parametrize(
    "settings",
    ["hardware=sim_ethernet tracking=files", "hardware=cpu loader.num_workers=1 baseline=none"],
    ids=["simulated", "real"],
)
def test_every_part_of_a_study_can_log(tmp_path, settings):
    for group, text in (("algorithm", ALGORITHM), ("problem", PROBLEM)):
        (tmp_path / "study" / group).mkdir(parents=True)
        (tmp_path / "study" / group / "calling.yaml").write_text(text)
    (tmp_path / "study/calling_wandb.py").write_text((ROOT / "tests/support/calling_wandb.py").read_text())
    chosen = ["--config-dir", "study", "algorithm=calling", "problem=calling", "hydra.run.dir=run"]
    done = command(*chosen, *SMALL, *settings.split(), cwd=tmp_path)
    assert done.returncode == 0, done.stderr

    _, *rows = map(json.loads, (tmp_path / "run/history.jsonl").read_text().splitlines())
    assert [(row["mine/decay"], row["terms.penalty"], row["model/width"]) for row in rows] == [(0.25, 0.5, 4)] * 2
    summary = json.loads((tmp_path / "run/summary.json").read_text())
    assert summary["summary/mine/decay"] == 3, "the last value of rank 0 counts"
    assert summary["summary/train/loss"] == "mine" and summary["train/loss"] > 0
    assert "W&B has not got data/rows, since" in summary["run/warning"]
    logged = json.loads((tmp_path / "run/logged/32.json").read_text())["values"]
    assert logged["summary/evaluations"] == 3 and logged["outputs"]["_type"] == "table-file"
    assert logged["errors"] == {"worst": 2.0, "p0.5": {"3": 1.0}, "best": 0.0} and logged["errors.worst"] == 2.0
    assert read_logged(tmp_path / "run", 32).values.keys() == logged.keys() - {"errors", "terms"}, (
        "W&B gets one spelling"
    )

    printed = done.stdout + done.stderr
    assert all(f"wandb.{name} " in printed for name in ("init", "config", "watch", "define_metric"))
    has_loaders = "loader" in settings
    assert ("from a loader process" in printed) == has_loaders == ("data/read" not in rows[-1])


@pytest.fixture
def wandb(monkeypatch):
    """A module with the names that wandb has before `wandb.init`."""
    module = ModuleType("wandb")
    vars(module).update(run=None, config=object(), summary=object(), init=lambda: "a real run")
    module.log = lambda data: pytest.fail("W&B's own function was called")
    monkeypatch.setitem(sys.modules, "wandb", module)
    return module


def test_a_function_that_was_imported_before_the_run_is_routed_too(wandb, monkeypatch):
    module = ModuleType("imports_log")
    module.log = wandb.log
    monkeypatch.setitem(sys.modules, module.__name__, module)
    receiver = EarlyReceiver()
    with send_calls_to(receiver):
        module.log({"norm": 1})
    assert receiver.keys == {"norm"} and wandb.run is None


def test_a_run_that_the_user_begins_before_training_keeps_the_calls(wandb):
    logged = []
    receiver = EarlyReceiver()
    with send_calls_to(EARLY):
        assert wandb.init() == "a real run"
    log = wandb.log
    wandb.run = type("Run", (), {"log": logged.append})
    with send_calls_to(receiver):
        log({"norm": 1})
    assert logged == [{"norm": 1}] and not receiver.keys


def test_a_thread_beside_a_rank_is_told_where_to_log(wandb, capsys):
    print_note.cache_clear()
    with send_calls_to(EarlyReceiver(), is_rank=True), ThreadPoolExecutor(1) as thread:
        thread.submit(lambda: wandb.run.log({"norm": 1})).result()
    assert "a thread of your own: log it in a metric" in capsys.readouterr().err


def test_what_only_a_real_run_has_is_refused_with_what_works(wandb):
    with send_calls_to(EarlyReceiver()):
        with pytest.raises(UserError, match=r"wandb\.config has no rate.*YAML"):
            _ = wandb.config["rate"]
        with pytest.raises(UserError, match=r"wandb\.run has no use_artifact.*in a metric"):
            wandb.run.use_artifact("data:latest")


@pytest.mark.slow
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_numbers_reach_both_runs_after_a_leftover_init(tmp_path, hardware):
    write_study(tmp_path, WITH_OWN_RUN)
    summary = run_study(tmp_path, f"hardware={hardware} baseline=none")
    assert (summary["by_module_mean"], summary["by_run_mean"], summary["summary/best"]) == (1, 2, 3)
    assert any(b"by_run" in file.read_bytes() for file in tmp_path.glob("wandb/*/*.wandb"))


@pytest.mark.slow
def test_a_gradients_hook_logs_from_autograds_thread_for_a_gpu(tmp_path):
    write_study(tmp_path, WITH_HOOK)
    words = [*CHOICES, *SMALL, "algorithm=ddp", "hardware=gpus", "baseline=none", "hydra.run.dir=run"]
    done = python(ROOT / "tests/support/pretended_gpus.py", *words, cwd=tmp_path, PYTHONPATH=str(ROOT))
    assert done.returncode == 0 and "a thread of your own" not in done.stderr, done.stderr
    summary = json.loads((tmp_path / "run/summary.json").read_text())
    assert summary["norm_mean"] > 0 and summary["in_other_thread_mean"] == summary["summary/hooked"] == 1
