"""When a sweep ends, the records of its jobs get the speedups of its comparison."""

import json
import shlex
import subprocess
import sys

import pytest
from commands import ROOT, command
from trained_runs import curve, files, write_baseline, write_sweep, write_trained
from wandb_server import environment, serving, streamed, summary_on

from harness.commands.sweeps.rebasing import rebase
from harness.compare.reading.runs import read_runs
from harness.compare.reports.records import records
from harness.records.record import Record

STALE = {"speedup__cause": "slow", "speedup__command": "run", "speedup__advice": "wait"}
TRACKED_SWEEP = """
from pathlib import Path
from harness.commands.sweeps.ending import conclude
from harness.records.record import Record
from harness.records.tracking import WandB
from harness.records.tracking.wandb_revisions import Revision

for job in map(Record, Path("runs/sweeps/one").glob("0.*")):
    run = Revision.from_record(WandB.read_recorded(job.manifest()["config"]), job)
    with run.settings.open(run.info) as tracker:
        tracker.log(run.rows)
        tracker.finish(run.summary, exit_code=0)
conclude(Path("runs/sweeps/one"))
"""


def rebase_sweep(folder):
    list(rebase(read_runs([folder])[0]))


def test_rebased_summaries_agree_with_the_table_and_drop_notes_on_the_old_baseline(tmp_path):
    sweep = write_sweep(tmp_path, {0.1: [2], 0.2: [8]}, speedup__self=1.5, **STALE)
    table, before = records(read_runs([sweep])[0]), [Record(job).summary() for job in sorted(sweep.iterdir())]
    rebase_sweep(sweep)
    best, other = (Record(job).summary() for job in sorted(sweep.iterdir()))
    assert best == before[0] and other["speedup/baseline_id"] == best["speedup/baseline_id"]
    assert (other["stat/efficiency_ratio"], other["speedup/baseline_s"]) == pytest.approx((0.5, 2))
    assert before[1].keys() - other.keys() == {key.replace("__", "/") for key in STALE}
    assert other["speedup/own_baseline_id"] == before[1]["speedup/baseline_id"]
    assert records(read_runs([sweep])[0]) == table
    once = files(tmp_path)
    rebase_sweep(sweep)
    assert files(tmp_path) == once


def test_rebasing_to_an_equal_baseline_keeps_the_cause_of_a_slow_job(tmp_path):
    for latency_s in (1, 2):
        config = {"hardware": {"latency_s": latency_s}}
        baseline = write_baseline(tmp_path, "sgd", curve(2), config=config)
        write_trained(tmp_path / f"sweep/{latency_s}", "ddp", curve(4), baseline, config=config, **STALE)
    rebase_sweep(tmp_path / "sweep")
    summaries = [Record(job).summary() for job in (tmp_path / "sweep").iterdir()]
    assert len({(each["speedup/baseline_id"], each["speedup/cause"]) for each in summaries}) == 1


def test_a_resumed_sweep_may_return_to_a_baseline_that_was_replaced(tmp_path):
    sweep = write_sweep(tmp_path, {0.1: [2, 99], 0.2: [8, 8]})
    own = Record(sweep / "0.2-0").summary()["speedup/baseline_id"]
    later = [job.rename(tmp_path / job.name) for job in sorted(sweep.glob("*-1"))]
    rebase_sweep(sweep)
    for job in later:
        job.rename(sweep / job.name)
    rebase_sweep(sweep)
    assert {Record(job).summary()["speedup/baseline_id"] for job in sweep.glob("*-0")} == {own}


def test_jobs_with_a_named_baseline_or_none_are_not_rebased(tmp_path):
    sweep = write_sweep(tmp_path, {0.2: [8]}, config={"baseline": "abc"})
    write_trained(sweep / "sequential", "sgd", curve(1), workers=1, config={"baseline": "none"})
    before = files(tmp_path)
    rebase_sweep(sweep)
    assert files(tmp_path) == before


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["online", "offline"])
def test_wandb_gets_the_new_summary_and_keeps_the_rows(tmp_path, mode):
    tracking = {"_target_": "harness.records.tracking.WandB", "project": "p", "entity": None, "directory": "runs"}
    sweep = write_sweep(tmp_path / "runs", {0.1: [2], 0.2: [8]}, {"tracking": tracking | {"mode": mode}}, **STALE)
    job = Record(sweep / "0.2-0")
    job.amend({"group": "one", "run_label": "ddp"})
    with serving() as server:
        settings = {"cwd": tmp_path, "env": environment(server, tmp_path) | {"PYTHONPATH": str(ROOT)}}
        settings |= {"capture_output": True, "text": True, "timeout": 240}
        done = subprocess.run([sys.executable, "-c", TRACKED_SWEEP], **settings)
        assert done.returncode == 0, done.stderr
        assert ("to upload" in done.stdout) == (mode == "offline") == (not server.calls)
        if mode == "offline":
            for run_id in (job.summary()["run/id"], job.summary()["speedup/baseline_id"]):
                assert len([*tmp_path.glob(f"runs/wandb/offline-run-*-{run_id}")]) == 1
            words = shlex.split(done.stdout.partition(" dashboard ")[2].splitlines()[0])
            done = subprocess.run([sys.executable, "-m", "harness.commands.dashboard", *words], **settings)
            assert done.returncode == 0, done.stderr
    run = job.manifest()
    rows = streamed(server.calls, run["id"], "wandb-history.jsonl")
    assert len([row for row in rows if "train/loss" in row]) == len(job.rows())
    efficiencies = [row["at_loss/efficiency"] for row in rows if "at_loss/efficiency" in row]
    assert efficiencies[9] == pytest.approx(0.5 if mode == "offline" else 2)  # a server takes no rows back
    assert summary_on(server, run["id"]) == job.summary() | {"pair_id": run["pair_id"]}
    assert job.summary()["stat/efficiency_ratio"] == pytest.approx(0.5) and "speedup/cause" not in job.summary()
    (view,) = [asked for name, asked in server.calls if name == "UpsertView2"]
    assert run["id"] in view["spec"]
    assert ("at_loss/speedup" in view["spec"]) == (mode == "offline")


@pytest.mark.slow
def test_a_real_sweep_over_the_learning_rate_has_one_baseline(tmp_path):
    settings = ["algorithm=all_reduce", "algorithm.learning_rate=0.2,0.4", "problem=digits_mlp", "target.loss=1.5"]
    settings += ["hardware=sim_ethernet", "hardware.num_workers=2", "budget.epochs=1.5", "tracking=files"]
    done = command("-m", *settings, runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr
    summaries = [json.loads(path.read_text()) for path in tmp_path.glob("sweeps/*/*/summary.json")]
    first, second = (each["stat/epochs_to_target"] * each["stat/efficiency_ratio"] for each in summaries)
    assert first == pytest.approx(second)
