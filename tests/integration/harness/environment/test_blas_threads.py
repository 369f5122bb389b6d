"""Workers, loaders and simulated ranks have as many BLAS threads as cores, unless the user has chosen their number."""

import json
import os
import subprocess
import sys

import pytest
from commands import ROOT, command, module
from composed import execution
from patience import PATIENCE_S
from threadpoolctl import threadpool_info

from hardware.real import threads
from harness.environment.system import allowed_cpus

pytestmark = [pytest.mark.linux("pinning"), pytest.mark.skipif(len(allowed_cpus()) < 2, reason="needs 2 CPUs")]

UNSET = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "GOTO_NUM_THREADS", "MKL_NUM_THREADS"))
STUDY = """
import json
import os
import threading

import torch
from threadpoolctl import threadpool_info


def count_threads():
    return [pool["num_threads"] for pool in threadpool_info() if pool["user_api"] == "blas"]


class Rows(torch.utils.data.Dataset):
    def __len__(self):
        return 8

    def __getitem__(self, index):
        is_command = os.getpid() == int(os.environ.setdefault("COMMAND_PID", str(os.getpid())))
        if not is_command or threading.current_thread().name.startswith("rank"):
            import scipy.linalg  # loads a second BLAS

            with open(os.environ["SEEN"], "a") as file:
                print(json.dumps([os.getpid(), count_threads()]), file=file)
        return torch.ones(2), index % 2
"""
PROBLEM = """
defaults: [custom, _self_]
minibatch_learning_rate: 0.1
model: {_target_: torch.nn.Linear, in_features: 2, out_features: 2}
dataset: {_target_: blas_study.Rows}
loss: {_target_: torch.nn.CrossEntropyLoss}
minibatch_size: 2
"""
RUN = ("problem=rows", "algorithm=all_reduce", "budget.epochs=1", "baseline=none", "tracking=files")


@pytest.fixture
def study(tmp_path):
    (tmp_path / "problem").mkdir()
    (tmp_path / "problem/rows.yaml").write_text(PROBLEM)
    (tmp_path / "blas_study.py").write_text(STUDY)
    return tmp_path


def read_counts(study):
    """Return the numbers of threads that any BLAS has had where a sample was read."""
    counts = set()
    for line in (study / "seen").read_text().splitlines():
        counts.update(json.loads(line)[1])
    return counts


@pytest.mark.slow(except_for=["simulated", "process"], all_cases=True)
@pytest.mark.parametrize(
    ("overrides", "variables", "expected"),
    [
        pytest.param("hardware=sim_ethernet", {}, {1}, id="simulated"),
        pytest.param("hardware=sim_ethernet hardware.values_on=2", {}, {2}, id="simulated-on-two-threads"),
        pytest.param("hardware=sim_ethernet", {"OMP_NUM_THREADS": "2"}, {2}, id="simulated-with-a-variable"),
        pytest.param("hardware=cpu", {}, {1}, id="process"),
        pytest.param("hardware=cpu hardware.pinning=false", {}, {1}, id="unpinned"),
        pytest.param("hardware=cpu hardware.intra_op_threads=2", {}, {2}, id="two-cores"),
        pytest.param("hardware=cpu hardware.intra_op_threads=2 loader.num_workers=1", {}, {1, 2}, id="loader"),
        pytest.param("hardware=cpu hardware.pinning=false", {"OPENBLAS_NUM_THREADS": "2"}, {2}, id="variable"),
        pytest.param("hardware=cpu", {"MKL_NUM_THREADS": "2"}, {1}, id="variable-of-another-library"),
    ],
)
def test_samples_are_read_with_a_blas_thread_for_each_core(study, overrides, variables, expected):
    arguments = ["--config-dir", study, *RUN, *overrides.split(), "hardware.num_workers=1"]
    done = command(*arguments, runs_dir=study / "runs", SEEN=str(study / "seen"), **(UNSET | variables))
    assert done.returncode == 0, done.stderr
    assert read_counts(study) == expected


@pytest.mark.slow
def test_a_rank_of_torchrun_has_one_blas_thread(study):
    arguments = ["--config-dir", study, *RUN, "hardware=torchrun", f"runs_dir={study}/runs"]
    torchrun = ["torch.distributed.run", "--standalone", "--nproc-per-node=1"]  # it sets no variable for one rank
    done = module(*torchrun, ROOT / "run.py", *arguments, SEEN=str(study / "seen"), timeout_s=100, **UNSET)
    assert done.returncode == 0, done.stderr
    assert read_counts(study) == {1}


@pytest.mark.slow(except_for=["sim_ethernet"], all_cases=True)
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_a_launched_script_has_one_blas_thread(study, hardware):
    (study / "script.py").write_text("import blas_study, scipy.linalg\nprint('most', max(blas_study.count_threads()))")
    arguments = ["--hardware", hardware, "--num-workers", "2", "tracking=none", "script.py"]
    done = module("harness.commands.launch", *arguments, cwd=study, **UNSET)
    assert "most 1" in done.stdout, done.stdout + done.stderr


def test_workers_that_are_threads_have_one_blas_thread_until_the_run_ends(monkeypatch):
    def count_threads():
        return {pool["filepath"]: pool["num_threads"] for pool in threadpool_info() if pool["user_api"] == "blas"}

    def count_and_train(run, place):
        seen.update(count_threads().values())
        train(run, place)

    for name in UNSET:
        monkeypatch.delenv(name, raising=False)
    seen = set()
    train = threads._ThreadedRun._train
    monkeypatch.setattr(threads._ThreadedRun, "_train", count_and_train)
    before = count_threads()
    execution("algorithm=hogwild", "hardware=cpu", "problem.synthetic_samples=200", "budget.epochs=1")
    assert seen == {1}
    assert before.items() <= count_threads().items()


@pytest.mark.slow
def test_a_library_that_is_loaded_in_a_limited_block_has_the_usual_threads_afterwards(study):
    script = """
import os, blas_study
from harness.environment.blas_threads import use_blas_threads
before = blas_study.count_threads()
with use_blas_threads(1):
    import scipy.linalg
    assert set(blas_study.count_threads()) == {1}
assert set(blas_study.count_threads()) == set(before)
assert "OPENBLAS_DEFAULT_NUM_THREADS" not in os.environ
"""
    variables = {name: value for name, value in os.environ.items() if name not in UNSET}
    variables["PYTHONPATH"] = str(ROOT)
    subprocess.run([sys.executable, "-c", script], cwd=study, env=variables, timeout=PATIENCE_S, check=True)
