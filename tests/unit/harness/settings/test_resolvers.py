"""What `${name:...}` means in settings."""

import pytest
from omegaconf import OmegaConf

from harness.commands.run.callbacks import Report
from harness.errors import UserError
from harness.settings.build import build
from harness.settings.resolvers import register


def chosen(workers):
    register()
    algorithm = {"_target_": "algorithms.sgd.SGD", "batch_size": "${per_worker:256}"}
    return OmegaConf.create({"hardware": {"num_workers": workers}, "algorithm": algorithm}).algorithm


def test_a_global_batch_is_divided_among_workers():
    assert [chosen(workers).batch_size for workers in (1, 4, 256)] == [256, 64, 1]


@pytest.mark.parametrize("workers", [3, None])
def test_an_indivisible_batch_error_names_the_workers(workers):
    with pytest.raises(UserError, match=r"^algorithm\.batch_size.*hardware\.num_workers.*256"):
        build(chosen(workers), "algorithm")


def test_a_sweep_resolves_the_batch_size_in_each_job(tmp_path, monkeypatch):
    register()
    monkeypatch.setattr(Report, "arguments", ["hardware.num_workers=1,2", "algorithm.batch_size=${per_worker:256}"])
    report = {"directory": None, "varies": [], "width": 0}
    hydra = {"overrides": {"task": [], "hydra": []}, "sweep": {"dir": str(tmp_path)}, "callbacks": {"report": report}}
    hydra["launcher"] = {"_target_": "hydra._internal.core_plugins.basic_launcher.BasicLauncher"}
    config = OmegaConf.create({"hardware": {"num_workers": None}, "hydra": hydra})
    Report().on_multirun_start(config)
    assert config.hydra.callbacks.report.varies == ["hardware.num_workers"]
