"""What an algorithm measures becomes a curve, and its diagnostics stay off the clock."""

import json
from itertools import pairwise

import numpy as np
import pytest
from commands import command
from measuring import YAML
from pages import ROOT

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[8]", "baseline=none", "tracking=files"]
SMALL += ["budget.steps=12", "budget.observations=4"]
SIMULATED = ["hardware=sim_ethernet", "hardware.num_workers=3"]
REAL = ["hardware=cpu", "hardware.num_workers=2"]


def run(folder, *overrides):
    """Return the rows, the summary and the printed text of a run of `Measuring`."""
    (folder / "study/algorithm").mkdir(parents=True)
    (folder / "study/algorithm/measuring.yaml").write_text(YAML)
    (folder / "study/measuring.py").write_text((ROOT / "tests/support/measuring.py").read_text())
    chosen = ["--config-dir", str(folder / "study"), "algorithm=measuring", *SMALL, *overrides]
    done = command(*chosen, runs_dir=folder / "runs")
    assert done.returncode == 0, done.stderr
    (history,) = (folder / "runs").rglob("history.jsonl")
    rows = [json.loads(line) for line in history.read_text().splitlines()]
    return rows, json.loads(history.with_name("summary.json").read_text()), done.stdout + done.stderr


def check_steps(rows, summary):
    assert len(rows) == 5 and "toy/step" not in rows[0]
    for before, row in pairwise(rows):
        steps = np.arange(before["progress/update"], row["progress/update"]) + 1
        assert row["toy/step"] == steps.mean() + 100 * np.arange(summary["run/num_workers"]).mean()
    assert summary["toy/step"] == rows[-1]["toy/step"]
    assert summary["toy/step_max"] == 12 + 100 * (summary["run/num_workers"] - 1)


@pytest.mark.slow(except_for=["cpus"], all_cases=True)
@pytest.mark.parametrize(
    "hardware",
    [SIMULATED, ["hardware=sim_dgx", "hardware.num_workers=4"], REAL, [*REAL, "hardware.transport=gloo"]],
    ids=["cpus", "gpus", "real", "gloo"],
)
def test_diagnostics_become_curves_and_change_nothing_else(tmp_path, hardware):
    plain_rows, plain, _ = run(tmp_path / "plain", *hardware)
    rows, summary, _ = run(tmp_path / "diagnosed", *hardware, "algorithm.diagnoses=true")
    check_steps(rows, summary)
    for row, plain_row in zip(rows[1:], plain_rows[1:], strict=True):
        assert row["stat/dissimilarity"] == pytest.approx(row["toy/variance"], rel=1e-5)  # float32
        assert row["train/loss"] == plain_row["train/loss"]
        assert row["progress/sent_bytes"] == plain_row["progress/sent_bytes"]
    assert summary["comm/bytes_total"] == plain["comm/bytes_total"]
    if summary["time/clock"] == "virtual":
        assert summary["time/run_s"] == pytest.approx(plain["time/run_s"], rel=1e-12)


@pytest.mark.slow
def test_a_real_run_is_charged_a_slow_step_but_not_slow_diagnostics(tmp_path):
    _, summary, _ = run(tmp_path, *REAL, "algorithm.diagnoses=true", "algorithm.sleep_s=0.1")
    assert 1.2 <= summary["time/run_s"] < 6  # 12 steps sleep for 1.2 s, and their diagnostics for 6 s


@pytest.mark.slow(except_for=["simulated"], all_cases=True)
@pytest.mark.parametrize("hardware", [SIMULATED, REAL], ids=["simulated", "real"])
def test_wandb_log_measures_numbers_and_replaces_no_evaluation(tmp_path, hardware):
    rows, summary, printed = run(tmp_path, *hardware, "algorithm.logs=true")
    for row in (*rows[1:], summary):
        assert row["train/loss"] > 0 and row["measured/train/loss"] == -1 and row["nested.norm"] > 0
    assert printed.count("text is none") == printed.count("is called measured/train/loss") == 1


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("hardware", [SIMULATED, REAL], ids=["simulated", "real"])
def test_a_resumed_run_has_the_values_from_before_its_checkpoint(tmp_path, hardware):
    saving = ["algorithm.diagnoses=true", "checkpoint.every_epochs=0.05", "budget.steps=5", "budget.observations=2"]
    run(tmp_path, *hardware, *saving, "checkpoint.keep=1")
    (history,) = (tmp_path / "runs").rglob("history.jsonl")
    done = command("--config-dir", str(tmp_path / "study"), f"resume={history.parent}", "budget.steps=14")
    assert done.returncode == 0, done.stderr
    rows = [json.loads(line) for line in history.read_text().splitlines()]
    offset = 100 if hardware is SIMULATED else 50
    assert rows[-1]["progress/update"] == 14
    for before, row in pairwise(rows):
        assert row["toy/step"] == (before["progress/update"] + 1 + row["progress/update"]) / 2 + offset


@pytest.mark.slow
def test_a_restart_counts_repeated_steps_once(tmp_path):
    _, plain, _ = run(tmp_path / "plain", *SIMULATED, "checkpoint.every_epochs=0.05")
    fault = f"faults.times_s=[{0.6 * plain['time/run_s']}]"
    rows, summary, _ = run(tmp_path / "killed", *SIMULATED, "checkpoint.every_epochs=0.05", fault)
    assert summary["goodput/faults"]
    check_steps(rows, summary)
