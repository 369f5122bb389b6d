"""A baseline from another job knows the GPUs of its run, and serves only runs on equal machines."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from omegaconf import OmegaConf
from trained_runs import curve, write_baseline, write_trained

from hardware.real.cores import cuda
from hardware.real.gpus import Gpus
from hardware.real.world.world import assume_world
from harness.commands.sweeps.baseline_jobs import _find_difference, _find_runs_world
from harness.records.baselines import Reference
from harness.records.index import RunIndex
from harness.records.record import Record
from harness.runner.baselines.references import References
from harness.settings.invocation import Invocation


@pytest.mark.parametrize(
    ("node", "is_equal"),
    [
        ({"host": {"name": "b"}}, True),
        ({"host": {"cpu": "b"}}, False),
        ({"facts": {"devices": [{"name": "b"}]}}, False),
    ],
)
def test_a_baseline_crosses_hosts_but_no_processors_or_gpus(tmp_path: Path, node: dict, is_equal: bool) -> None:
    baseline = Record(write_baseline(tmp_path, "sgd", curve(1), kind="real"))
    baseline.amend(node | {"created": "2026-01-01T00:00:00+00:00"})
    index = RunIndex(tmp_path)
    index.add("key", baseline)
    run = Record(write_trained(tmp_path / "run", "ddp", curve(1), kind="real"))
    difference = _find_difference(run, References(Reference(baseline.rows(), baseline.summary()), None), index)
    assert not difference if is_equal else "hydra.launcher.constraint" in difference


@pytest.mark.parametrize("num_workers", [None, 8])
def test_a_job_with_one_gpu_builds_a_run_on_eight(num_workers: int | None, monkeypatch: pytest.MonkeyPatch) -> None:
    target = "hydra_plugins.hydra_submitit_launcher.submitit_launcher.SlurmLauncher"
    launcher = {"_target_": target, "nodes": 1, "tasks_per_node": 1, "gres": "gpu:8", "additional_parameters": {}}
    monkeypatch.setattr(Invocation, "current", lambda: SimpleNamespace(hydra=OmegaConf.create({"launcher": launcher})))
    monkeypatch.setattr(cuda, "devices", lambda: [cuda.CudaDevice("A100", 2**36, "8.0")])
    monkeypatch.setattr(cuda, "has_nccl", lambda: True)
    hardware = Gpus(num_workers, "nccl", 1, 1.0)
    with assume_world(_find_runs_world(None)):
        assert hardware.workers_offered == 8 and not any("share 1" in notice for notice in hardware.check())
