"""The fork server runs no module of a user, and no process of a run on one host listens beyond loopback."""

import json
import os
import signal
import subprocess
import sys
from types import ModuleType

import pytest
import sklearn.metrics
import torch
from commands import ROOT
from patience import PATIENCE_S
from small_study import CHOICES, write_study
from worlds import clean_environment, free_port

from algorithms.ddp import DDP
from hardware.real.workers.fork_server import SERVER, _choose_preloads, _ensure_running
from harness.environment.limits import count_usable_cores

LISTED = """
import json, os
from leftovers import listening_at


def note(folder):
    found = [address for pid in (os.getpid(), os.getppid()) for address, _ in listening_at(pid)]
    with open(f"{folder}/listens-{os.getpid()}", "w") as file:
        json.dump({"addresses": found, "nccl": os.environ.get("NCCL_SOCKET_IFNAME"), "parent": os.getppid()}, file)
"""
ALGORITHM = """
import os
from listed import note
from algorithms.all_reduce import AllReduce

open(f"{os.path.dirname(__file__)}/imported-{os.getpid()}", "w").close()


class Mine(AllReduce):
    def train(self, worker, problem):
        note(os.path.dirname(__file__))
        super().train(worker, problem)
"""
SCRIPT = """
import os
import torch.distributed as dist
from listed import note

dist.init_process_group("gloo")
note(os.path.dirname(__file__))
dist.barrier()
dist.destroy_process_group()
"""


def test_the_fork_server_preloads_only_twinclock_and_known_libraries_of_a_users_imports(monkeypatch):
    mine, helper = ModuleType("mine"), ModuleType("my_helper")
    vars(mine).update(helper=helper, DDP=DDP, nn=torch.nn, metrics=sklearn.metrics, pytest=pytest)
    monkeypatch.setitem(sys.modules, "mine", mine)
    monkeypatch.setitem(sys.modules, "my_helper", helper)
    monkeypatch.setitem(sys.modules, "__main__", mine)
    assert _choose_preloads(["mine", "algorithms.sgd"]) == [
        "algorithms.ddp",
        "sklearn.metrics",
        "torch.nn",
        "algorithms.sgd",
    ]


def noted(folder):
    found = [json.loads(path.read_text()) for path in folder.glob("listens-*")]
    assert len(found) == 2 and all({*each["addresses"]} == {"127.0.0.1"} for each in found), found
    return found


@pytest.mark.slow
def test_workers_listen_on_loopback_and_import_the_users_module_themselves(tmp_path):
    (tmp_path / "listed.py").write_text(LISTED)
    (tmp_path / "mine.py").write_text(ALGORITHM)
    chosen = ["algorithm=all_reduce", "algorithm._target_=mine.Mine", "hardware=cpu", "hardware.num_workers=2"]
    chosen += ["problem=digits_mlp", "budget.epochs=0.1", "baseline=none", "tracking=none"]
    environment = clean_environment() | {"PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "tests/support")])}
    words = [sys.executable, ROOT / "run.py", "--config-dir", tmp_path, *chosen]
    subprocess.run(words, env=environment, cwd=tmp_path, check=True, timeout=PATIENCE_S)  # with a new fork server
    assert not (tmp_path / f"imported-{noted(tmp_path)[0]['parent']}").exists()
    assert len([*tmp_path.glob("imported-*")]) == 3


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--standalone", "--master-port={}"])
@pytest.mark.linux("the launcher")
def test_a_launched_script_and_its_torchrun_listen_on_loopback(tmp_path, flag):
    (tmp_path / "listed.py").write_text(f"import sys; sys.path += {[str(ROOT), str(ROOT / 'tests/support')]}\n{LISTED}")
    (tmp_path / "script.py").write_text(SCRIPT)
    flags = ["--hardware", "cpu", "--nproc-per-node", "2", flag.format(free_port()), "tracking=none"]
    words = [sys.executable, "-m", "harness.commands.launch", *flags, tmp_path / "script.py"]
    subprocess.run(words, env=clean_environment(), cwd=tmp_path, check=True, timeout=PATIENCE_S)
    assert [(len(each["addresses"]), each["nccl"]) for each in noted(tmp_path)] == [(2, "=lo")] * 2


def test_ctrl_c_is_blocked_only_while_the_fork_server_starts(monkeypatch):
    def is_blocked():
        return signal.SIGINT in signal.pthread_sigmask(signal.SIG_BLOCK, ())

    at_start = []
    monkeypatch.setattr(SERVER, "ensure_running", lambda: at_start.append(is_blocked()))
    _ensure_running()
    assert at_start == [True] and not is_blocked()


NOTES_ITS_SERVER = """
import multiprocessing, os, time
from pathlib import Path

import psutil
import sklearn
import torch._dynamo
from algorithms.all_reduce import AllReduce

if not Path("early").exists():
    Path("early").write_text(" ".join(str(child.pid) for child in psutil.Process().children()))
    {statement}


class Mine(AllReduce):
    def train(self, worker, problem):
        is_early = str(os.getppid()) in Path("early").read_text().split()
        Path("seen").write_text(f"disabled={{torch._dynamo.config.disable}} early={{is_early}}")
        super().train(worker, problem)
"""


@pytest.mark.slow(all_cases=True)
@pytest.mark.linux("a fork server that imports torch")
@pytest.mark.skipif(count_usable_cores() < 2, reason="needs 2 cores")
@pytest.mark.parametrize(
    ("statement", "seen"),
    [
        ("multiprocessing.set_start_method('spawn')", "disabled=False early=True"),
        ("os.environ['TORCH_COMPILE_DISABLE'] = '1'", "disabled=True early=False"),
        (
            "with multiprocessing.get_context('forkserver').Pool(1) as pool: pool.map_async(time.sleep, [999]).wait(1)",
            "disabled=False early=True",
        ),
    ],
    ids=["start_method", "variable", "pool"],
)
def test_the_early_server_is_replaced_only_if_a_users_module_needs_another(statement, seen, tmp_path):
    (tmp_path / "mine.py").write_text(NOTES_ITS_SERVER.format(statement=statement))
    settings = "algorithm=all_reduce algorithm._target_=mine.Mine algorithm/optimizer=adamw problem=digits_mlp"
    little = "hardware=cpu hardware.num_workers=1 budget.steps=2 baseline=none"
    command = [sys.executable, ROOT / "run.py", "--config-dir", ".", *settings.split(), *little.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "seen").read_text() == seen


NOTES_ITS_LIBRARY = """
import sys

is_inherited = "sklearn.datasets" in sys.modules

from algorithms.all_reduce import AllReduce
from sklearn.datasets import load_wine


class Mine(AllReduce):
    def train(self, worker, problem):
        print("inherited:", is_inherited, flush=True)
        super().train(worker, problem)
"""


@pytest.mark.slow
@pytest.mark.linux("a fork server that imports torch")
def test_workers_share_the_known_libraries_that_a_users_module_imports(tmp_path):
    (tmp_path / "mine.py").write_text(NOTES_ITS_LIBRARY)
    settings = "algorithm=all_reduce algorithm._target_=mine.Mine problem=mnist1d problem.samples=1000"
    little = "hardware=cpu hardware.num_workers=1 budget.steps=2 baseline=none"
    command = [sys.executable, ROOT / "run.py", "--config-dir", ".", *settings.split(), *little.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert "inherited: True" in done.stdout, done


HAS_A_POOL = """
import multiprocessing, signal
import torch

def Net():
    return torch.nn.Linear(1, 2)

def dataset():
    with multiprocessing.get_context("forkserver").Pool(1) as pool:
        if pool.apply(signal.getsignal, [signal.SIGTERM]) != signal.SIG_DFL:
            pool.close()  # otherwise the pool's end would hang
            pool.join()
            raise RuntimeError("the pool's processes ignore SIGTERM")
    return torch.utils.data.TensorDataset(torch.arange(64.0)[:, None] / 64, torch.arange(64) // 32)

criterion = torch.nn.CrossEntropyLoss
"""


@pytest.mark.slow
@pytest.mark.linux("a fork server that imports torch")
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_a_datasets_pool_does_not_get_the_server_of_a_sweep(tmp_path, hardware):
    write_study(tmp_path, HAS_A_POOL)
    settings = f"-m seed=0,1 algorithm=ddp hardware={hardware} budget.epochs=1 baseline=none"
    command = [sys.executable, ROOT / "run.py", *CHOICES[:2], *settings.split(), *CHOICES[2:]]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 0, done.stderr
