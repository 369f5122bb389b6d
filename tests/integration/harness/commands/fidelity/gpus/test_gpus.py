"""`twinclock fidelity hardware=gpus` goes on after any failure, and writes a report that can be published."""

import getpass
import os
import socket
import time
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from commands import ROOT, python
from composed import setup

from hardware.real.cores.cuda import CudaDevice
from harness.commands.fidelity.__main__ import main
from harness.commands.fidelity.gpus import checking
from harness.commands.fidelity.gpus.cases import CASES, ChosenCases
from harness.commands.fidelity.gpus.checking import CaseCheck, Check
from harness.commands.fidelity.gpus.isolated import EndedProcess, isolated
from harness.commands.fidelity.gpus.machine import GpuMachine
from harness.commands.fidelity.gpus.report import anonymous, report, verdict
from harness.errors import UserError

NVLINK = "     GPU0 GPU1\nGPU0  X  NV18\nGPU1 NV18  X"


def machine(name="NVIDIA H100 80GB HBM3", count=2, capability="9.0", topology=NVLINK):
    return GpuMachine([CudaDevice(name, 80 * 2**30, capability)] * count, {"driver": "570.86.15"}, topology)


@pytest.mark.skipif(torch.cuda.is_available(), reason="needs a machine without a GPU")
def test_a_missing_gpu_is_reported_in_one_sentence(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UserError, match="needs a CUDA device"):
        main(["hardware=gpus"])
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize("setting", ["algorithm=gosip", "hardware.num_workers=two", "baseline=auto", "hardware.tf32=3"])
def test_a_mistake_is_refused_before_anything_runs(setting):
    with pytest.raises(UserError, match=setting.partition("=")[0]):
        main(["hardware=gpus", setting])


@pytest.mark.parametrize(
    ("name", "capability", "topology", "twin", "doubts"),
    [
        ("NVIDIA H100 80GB HBM3", "9.0", NVLINK, "sim_dgx h100", 0),
        ("NVIDIA A100-PCIE-40GB", "8.0", "GPU0 X PHB", "sim_pcie_a100 a100_40gb", 1),
        ("NVIDIA RTX A4000", "8.6", "", "sim_pcie_a100 rtx4090", 2),
    ],
)
def test_the_twin_has_the_gpus_and_the_links_that_are_found(name, capability, topology, twin, doubts):
    found = machine(name, 2, capability, topology)
    assert [each.partition("=")[2] for each in found.twin()[:2]] == twin.split() and len(found.doubts()) == doubts
    assert setup(*found.twin(), "algorithm=ddp", "hardware.num_workers=2").hardware.compute.gpu is not None


def hang():
    time.sleep(1000)


def test_a_process_that_raises_or_hangs_leaves_its_traceback(tmp_path):
    raised, hung = isolated(lambda: 1 / 0, tmp_path / "log", 100.0), isolated(hang, tmp_path / "log", 1.0)
    assert raised.reason == "exit status 1: ZeroDivisionError: division by zero" and "Traceback" in raised.output
    assert hung.status is None and hung.reason == "it did not end in time"


def test_the_report_lists_failed_runs_and_cases_that_need_more_gpus(tmp_path, monkeypatch):
    ends = iter(
        [
            EndedProcess(1, "Traceback (most recent call last):\nerror: worker 1 raised"),
            EndedProcess(None, ""),
            EndedProcess(-11, ""),
        ]
    )
    monkeypatch.setattr(checking, "run_command", lambda *arguments: next(ends))
    choice = ChosenCases.of(["hardware=gpus", "algorithm=ddp,parallel_3d"])
    checks = [Check(case, choice, replace(machine(), is_exclusive=True), tmp_path, 5.0) for case in choice.cases]
    for check in checks:
        check.run()
    text = report(machine(), [check.result for check in checks])
    said = [
        "GPUs failed: worker 1 raised",
        "did not end within 5 s",
        "killed by signal 11",
        "needs 4 GPUs, and there are 2",
    ]
    assert all(each in text for each in [*said, "Traceback", "570.86.15", NVLINK, "twinclock run algorithm=ddp"])
    assert [check.result.is_wrong for check in checks] == [True, False]


@pytest.mark.parametrize(
    ("algorithm", "count", "workers"),
    [("ddp", 1, [2, 1, 1]), ("gossip", 1, [2]), ("parameter_server", 1, [1]), ("parallel_3d", 2, [4])],
)
def test_ranks_that_share_a_gpu_are_never_timed(algorithm, count, workers, tmp_path, monkeypatch):
    monkeypatch.setattr(checking, "run_command", lambda *arguments: EndedProcess(1, ""))
    choice = ChosenCases.of(["hardware=gpus", f"algorithm={algorithm}"])
    check = Check(choice.cases[0], choice, machine(count=count), tmp_path, 5.0)
    check.run()
    values, *timed = commands = check.result.commands
    assert [int(command.partition("hardware.num_workers=")[2][0]) for command in commands] == workers
    assert values.startswith("NCCL_MULTI_RANK_GPU_ENABLE=1 twinclock run ")
    assert all(command.startswith("twinclock run ") for command in timed)


@pytest.mark.parametrize("difference", [1e-6, float("nan")])
def test_values_that_differ_from_the_cpus_fail_the_check(difference):
    result = CaseCheck(CASES[0], difference=difference, rates={"real": 110.0, "predicted": 100.0})
    assert result.is_wrong and "DIFFER" in verdict(result) and "predicted time +10%" in verdict(result)


def test_the_report_names_no_user_host_or_secret(monkeypatch):
    monkeypatch.setenv("WANDB_API_KEY", "0123456789abcdef")
    monkeypatch.setenv("HOME", "/people/ada")
    monkeypatch.setattr(getpass, "getuser", lambda: "ada")
    monkeypatch.setattr(socket, "gethostname", lambda: "gpu17.example.org")
    said = (
        f"gpu17:41:41 /people/ada/x.py /scratch/ada/adam {ROOT}/run.py key=0123456789abcdef 192.0.2.7<0> 2001:db8::1:2"
    )
    expected = "<host>:41:41 ~/x.py /scratch/<user>/adam <twinclock>/run.py key=<secret> <address><0> <address>"
    assert anonymous(f"{said} 12:30:45 torch 2.13.0") == f"{expected} 12:30:45 torch 2.13.0"


@pytest.mark.slow
def test_a_family_and_a_resume_agree_with_the_cpu_on_pretended_gpus(tmp_path):
    tiny = "problem.width=16 problem.hidden=16 problem.context=8 problem.layers=2 problem.synthetic_characters=9000"
    words = ["fidelity", "hardware=gpus", "algorithm=fsdp", "hardware.num_workers=2", *tiny.split(), "budget.steps=6"]
    done = python(ROOT / "tests/support/pretended_gpus.py", *words, cwd=tmp_path, PYTHONPATH=str(ROOT))
    assert done.returncode == 0, done.stdout + done.stderr
    text = next(Path(tmp_path).glob("runs/fidelity/*/report.md")).read_text()
    assert text.count("values agree") == 2 and "predicted time" in text and "twinclock run resume=" in text
    assert os.fspath(tmp_path) not in text


@pytest.mark.slow
@pytest.mark.parametrize("gpu", ["pretended", pytest.param("real", marks=pytest.mark.gpu)])
def test_ranks_of_nccl_that_share_one_gpu_agree_with_the_cpu(gpu, tmp_path):
    words = ["fidelity", "hardware=gpus", "algorithm=gossip"]
    if gpu == "pretended":
        script = ROOT / "tests/support/pretended_gpus.py"
        done = python(script, *words, cwd=tmp_path, PYTHONPATH=str(ROOT), PRETENDED_GPUS="1")
    else:
        code = "import sys; from harness.commands.dispatch import main; sys.exit(main())"
        done = python("-c", code, *words, cwd=tmp_path, PYTHONPATH=str(ROOT), CUDA_VISIBLE_DEVICES="0")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "values agree" in done.stdout and "with 2 ranks on one GPU" in done.stdout
    assert "samples/s" not in done.stdout
    assert '"backend": "nccl"' in next(tmp_path.glob("runs/fidelity/*/*/values/manifest.json")).read_text()
