"""A comparison on W&B, read back from its offline files."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from run_folders import write_run

from harness.compare.reading.runs import read_runs
from harness.compare.reports.upload import upload

TIMES = {"real": (1.0, 1.1, 1.2), "simulated": (0.9, 1.0, 1.1)}


@pytest.mark.slow
def test_uploaded_times_and_errors_are_columns_with_intervals_and_figures_are_panels(tmp_path, monkeypatch):
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_BASE_URL", "http://127.0.0.1:9")  # the discard port: nobody answers
    config = {"tracking": {"project": "project", "entity": None, "directory": str(tmp_path / "runs")}}
    for kind, times in TIMES.items():
        for seed, time_s in enumerate(times):
            of_run = {"target__time_s": time_s, "target__reached": True, "perf__time_per_epoch_s": time_s / 4}
            write_run(tmp_path / f"runs/{kind}{seed}", kind, seed=seed, config=config, **of_run)
    runs, _ = read_runs([tmp_path / "runs"])
    upload(runs)
    command = [Path(sys.executable).with_name("wandb"), "leet", "inspect", tmp_path / "runs/wandb"]
    read = subprocess.run([*command, "--json", "--summary"], capture_output=True, text=True, check=True)
    config, summary = (json.loads(read.stdout)[part] for part in ("config", "summary"))
    assert sorted(config["runs"]) == sorted(run.id for run in runs)
    row = "logistic_regression/hogwild_w2_numa2_sim_numa2"
    error, low, high = (summary[f"{row}/time_per_epoch_error{end}"] for end in ("", "_low", "_high"))
    assert low < error < high
    assert summary[f"{row}/real_time_s"] > summary[f"{row}/simulated_time_s"]
    assert summary["figures/logistic_regression/predicted_and_measured"]["_type"] == "plotly-file"
