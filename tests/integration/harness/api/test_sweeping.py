"""`twinclock.sweep`: a sweep in a script or a notebook."""

import gc
import json

import pytest
import torch
from run_folders import write_run
from torch import nn
from torch.utils.data import TensorDataset

import twinclock
from harness.api import sweeping
from harness.commands.sweeps import journal
from harness.commands.sweeps.journal import EndedJob

SMALL = ("hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=2", "baseline=none", "budget.steps=2")


@pytest.fixture
def end_jobs(tmp_path, monkeypatch):
    """A function that makes the sweep's process seem to end its jobs with some statuses of their runs."""

    def end(*statuses):
        for number, status in enumerate(statuses):
            folder = tmp_path / str(number)
            if status == "refused":
                folder.mkdir()
            else:
                write_run(folder, "simulated", train__loss=0.5)
                summary = json.loads((folder / "summary.json").read_text())
                (folder / "summary.json").write_text(json.dumps(summary | {"run/status": status}))
            ended = "failed" if status == "diverged" else status
            journal.add(tmp_path, EndedJob(number, f"seed={number}", folder.name, ended, 0.0, f"reason {number}"))

    monkeypatch.setattr(sweeping, "in_own_process", lambda *_: {"folder": str(tmp_path)})
    return end


def test_failed_jobs_give_a_warning_only_if_they_were_not_printed(end_jobs):
    end_jobs("finished", "failed")
    assert isinstance(twinclock.sweep(), twinclock.Comparison)
    with pytest.warns(RuntimeWarning, match=r"1 of 2 jobs .*seed=1.*reason 1"):
        twinclock.sweep(quiet=True)


@pytest.mark.parametrize(
    ("status", "kind"),
    [("refused", twinclock.UserError), ("diverged", twinclock.Diverged), ("failed", twinclock.WorkerFailed)],
)
def test_the_first_reason_is_raised_if_all_jobs_fail(status, kind, end_jobs):
    end_jobs(status, "failed")
    with pytest.raises(kind, match="reason 0"):
        twinclock.sweep()


def test_mistakes_name_the_function_that_helps():
    with pytest.raises(twinclock.UserError, match=r"twinclock\.sweep takes settings"):
        twinclock.sweep("-m")
    with pytest.raises(twinclock.UserError, match="tracking=files"):
        twinclock.sweep("tracking=none", "resume=last")
    with pytest.raises(twinclock.UserError, match=r"seed=0,1 has several values: call twinclock\.sweep"):
        twinclock.run("seed=0,1", "tracking=none")


@pytest.mark.slow
def test_a_sweep_of_objects_runs_side_by_side_in_a_folder_that_lives_with_its_result(tmp_path, monkeypatch):
    class Net(nn.Linear):
        pass

    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    dataset = TensorDataset(torch.randn(64, 3), torch.arange(64) % 2)
    swept = "algorithm=all_reduce,gossip", "algorithm.batch_size=4", "hydra.sweeper.n_jobs=2", "tracking=none"
    comparison = twinclock.sweep(*SMALL, *swept, model=Net(3, 2), dataset=dataset, quiet=True)
    gc.collect()
    assert len(comparison.to_dataframe()) == 2 and len([*tmp_path.glob("twinclock-*/sweeps/*/*/summary.json")]) == 2
    del comparison
    gc.collect()
    assert not [*tmp_path.glob("twinclock-*")]
