"""W&B gets a run's baseline as a run of its own, and the speedup and the efficiency against it as curves."""

import json
import os
import shlex
import shutil
from dataclasses import replace
from datetime import datetime

import pytest
from commands import command
from trained_runs import curve, write_baseline, write_trained
from wandb_files import read_offline
from wandb_server import environment, serving, streamed, summary_on

from harness.records.baselines import Reference, add_baselines
from harness.records.record import Record
from harness.records.speedup_curves import EFFICIENCY, PREFIX, SPEEDUP
from harness.records.tracker import report_record
from harness.records.tracking import WandB, wandb_runs
from harness.records.tracking.wandb_baseline import read_info
from harness.records.tracking.wandb_offline import folders, read_start, unsent
from harness.records.tracking.wandb_revisions import Revision, revise
from harness.target import Target

# The run needs twice the baseline's epochs, and its epochs take an eighth of the time.
RATIOS = {SPEEDUP: 4.0, EFFICIENCY: 0.5}
ROWS = curve(4, epoch_s=0.125, rows=10)
EPOCHS = [row["progress/epoch"] for row in ROWS[1:]]


@pytest.fixture
def server(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("WANDB_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr("harness.records.tracking.wandb_tracker.BASELINE_WAIT_S", 240.0)  # the machine may be busy
    with serving() as server:
        for name, value in environment(server, tmp_path).items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.fixture
def baseline(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Record(write_baseline(tmp_path, "sgd", curve(2, rows=20)))


@pytest.fixture
def run(tmp_path, baseline):
    return Record(write_trained(tmp_path / "run", "ddp", ROWS, baseline.directory))


@pytest.fixture
def settings(tmp_path):
    return WandB("project", None, "offline", str(tmp_path))


def get_id(record):
    return record.manifest()["id"]


def track(settings, run, baseline, is_live=True, resumes_after=0):
    """Report a run as its recording does, and return the hint."""
    timed = Reference.from_record(baseline).apply_timings([run.summary().get("speedup/timing_factor", 1.0)])
    with settings.open(replace(read_info(run), group=None)) as tracker:
        if is_live:
            tracker.set_baseline(timed, Target(0.5))
        if resumes_after:
            tracker.catch_up(run.rows()[:resumes_after])
        tracker.log(run.rows()[resumes_after:])
        tracker.extend_curves()
        tracker.set_baseline(timed, Target(0.5))
        report_record(tracker, run)
    return tracker.hint


def check_curves(rows, epochs=EPOCHS):
    for key, ratio in RATIOS.items():
        assert [row["progress/epoch"] for row in rows if key in row] == epochs
        assert [row[key] for row in rows if key in row] == pytest.approx([ratio] * len(epochs))
    assert [row["progress/sample"] for row in rows if "train/loss" in row] == [row["progress/sample"] for row in ROWS]


def test_the_curves_can_be_watched_while_a_run_goes_on(tmp_path, settings, run, baseline):
    with settings.open(read_info(run)) as tracker:
        tracker.set_baseline(Reference.from_record(baseline), Target(0.5))
        for row in ROWS:
            tracker.log([row])
            tracker.extend_curves()
        check_curves(read_offline(tmp_path, get_id(run)).rows, EPOCHS[:8])  # the last fifth is not yet decided


@pytest.mark.parametrize(("is_live", "resumes_after"), [(True, 0), (False, 0), (True, 4)])
def test_an_offline_run_has_the_curves_and_uploads_its_baseline(
    tmp_path, settings, run, baseline, is_live, resumes_after
):
    hint = track(replace(settings, id="mine", name="my run"), run, baseline, is_live, resumes_after)
    logged = read_offline(tmp_path, "mine")
    check_curves(logged.rows)
    assert not [key for key in logged.summary if key.startswith(PREFIX)]
    sequential = read_offline(tmp_path, get_id(baseline))
    assert (sequential.run.job_type, sequential.run.display_name) == ("baseline", baseline.manifest()["name"])
    assert [row["train/loss"] for row in sequential.rows] == [row["train/loss"] for row in baseline.rows()]
    assert (sequential.config["option"]["algorithm"], sequential.summary["run/kind"]) == ("sgd", "simulated")
    uploaded = [tmp_path / word for word in shlex.split(hint.partition("wandb sync ")[2])]
    assert uploaded == [logged.folder, sequential.folder]
    assert (tmp_path / "wandb/latest-run").resolve() == logged.folder
    assert read_start(sequential.folder) < read_start(logged.folder)


def test_each_project_gets_a_shared_baseline_once(tmp_path, settings, run, baseline):
    other = replace(settings, project="other", id="third")
    for chosen in (settings, replace(settings, id="second"), other):
        track(chosen, run, baseline)
    (first,) = folders(settings, get_id(baseline))
    (second,) = unsent(other, get_id(baseline))
    assert {first, second} == set(tmp_path.glob(f"wandb/*-{get_id(baseline)}")) and first != second


def test_a_named_baseline_that_is_on_wandb_stays_as_it_is(tmp_path, settings, run, baseline):
    assert not [*revise([Revision.from_record(settings, baseline)])]
    track(settings, run, baseline)
    assert read_offline(tmp_path, get_id(baseline)).run.job_type == "simulated"


def test_a_revision_has_the_curves_against_the_baseline_of_its_summary(tmp_path, settings, run):
    best = Record(write_baseline(tmp_path, "sgd", curve(2, epoch_s=5, rows=20)))
    rebased = {"speedup/baseline_id": get_id(best), "speedup/best_timing_factor": 0.2}
    run.finish(run.summary() | rebased | {"speedup/own_baseline_id": "gone", "speedup/timing_factor": 7}, "finished")
    assert not [*revise([Revision.from_record(settings, run)])]
    check_curves(read_offline(tmp_path, get_id(run)).rows)
    assert read_offline(tmp_path, get_id(best)).rows[-1]["time/run_s"] == pytest.approx(10)


def test_a_repeated_run_counts_with_its_median_and_leaves_the_baselines_time_alone(tmp_path, settings):
    run, baseline = write_real_pair(tmp_path)
    timings = {"time/timings_s": [1.0, 0.5, 0.5], "time/median_timing_s": 0.5, "speedup/timing_factor": 0.1}
    run.finish(run.summary() | timings, "finished")
    track(settings, run, baseline)
    check_curves(read_offline(tmp_path, get_id(run)).rows)
    assert read_offline(tmp_path, get_id(baseline)).rows[-1]["time/run_s"] == pytest.approx(5)


def write_real_pair(folder):
    """Write a run whose baseline was recorded when the machine was five times as slow."""
    baseline = Record(write_baseline(folder, "sgd", curve(2, epoch_s=5, rows=20), kind="real"))
    timing = {"speedup__baseline_id": get_id(baseline), "speedup__timing_factor": 0.2}
    return Record(write_trained(folder / "run", "ddp", ROWS, baseline.directory, kind="real", **timing)), baseline


def test_the_curves_and_the_baseline_have_the_speed_that_the_run_has_measured(tmp_path, settings):
    run, baseline = write_real_pair(tmp_path)
    track(settings, run, baseline)
    check_curves(read_offline(tmp_path, get_id(run)).rows)
    sequential = read_offline(tmp_path, get_id(baseline))
    assert sequential.rows[-1]["time/run_s"] == pytest.approx(10)
    assert sequential.summary["target/time_s"] == pytest.approx(run.summary()["speedup/baseline_s"])


@pytest.mark.slow
def test_a_short_real_run_sends_its_curves_when_it_knows_the_speed_of_its_baseline(tmp_path, server, settings):
    run, baseline = write_real_pair(tmp_path)
    track(replace(settings, mode="online"), run, baseline)
    check_curves(streamed(server.calls, get_id(run), "wandb-history.jsonl"))


@pytest.mark.parametrize("reason", ["partial", "itself", "deleted"])
def test_a_run_without_a_full_baseline_has_no_curves(tmp_path, settings, run, baseline, reason):
    if reason == "partial":
        run.finish(run.summary() | {"speedup/baseline_extent": "partial"}, "finished")
    elif reason == "itself":
        run.finish(run.summary() | {"speedup/baseline_id": get_id(run)}, "finished")
    else:
        shutil.rmtree(baseline.directory)
    assert not [*revise([Revision.from_record(settings, run)])]
    assert not [row for row in read_offline(tmp_path).rows if SPEEDUP in row]


def test_a_loss_that_is_no_number_has_no_point(tmp_path, settings, run, baseline):
    run.rewrite([*ROWS, ROWS[-1] | {"progress/sample": 10**6, "train/loss": float("nan")}])
    track(settings, run, baseline)
    check_curves(read_offline(tmp_path, get_id(run)).rows[:-1])


def test_a_damaged_baseline_gives_a_warning_and_the_curves_stay(tmp_path, settings, run, baseline, caplog):
    (baseline.directory / "manifest.json").write_text('{"name": "only"}')
    track(settings, run, baseline)
    check_curves(read_offline(tmp_path).rows)
    assert "baseline" in caplog.messages[0]


def test_leet_opens_on_a_run_that_is_older_than_a_comparison(tmp_path, settings, run):
    wandb_runs.upload_comparison(settings, "twins", {}, {}, {})
    assert not [*revise([replace(Revision.from_record(settings, run), started=datetime(2020, 1, 1))])]
    wandb_runs.upload_comparison(settings, "other twins", {}, {}, {})
    newest = max(tmp_path.glob("wandb/offline-run-*"), key=read_start)
    assert newest.name.endswith(get_id(run)) and (tmp_path / "wandb/latest-run").resolve() == newest


@pytest.mark.slow(except_for=["False"], all_cases=True)
@pytest.mark.parametrize("is_live", [True, False])
def test_the_server_gets_each_point_and_the_baseline_once(server, settings, run, baseline, is_live):
    online = replace(settings, mode="online")
    run.rewrite(ROWS[:6])
    track(online, run, baseline, is_live)
    run.rewrite(ROWS)
    hint = track(online, run, baseline, is_live, resumes_after=6)
    before = folders(online, get_id(run))
    assert not [*revise([Revision.from_record(online, run)])]
    assert folders(online, get_id(run)) == before, "leet would open on the revision, which has no curves"
    check_curves(streamed(server.calls, get_id(run), "wandb-history.jsonl"))
    assert summary_on(server, get_id(run)) == run.summary() | {"pair_id": run.manifest()["pair_id"]}
    assert len(streamed(server.calls, get_id(baseline), "wandb-history.jsonl")) == len(baseline.rows())
    assert "wandb sync" not in hint


@pytest.mark.slow
def test_a_baseline_is_no_trial_of_an_agents_sweep(server, settings, run, baseline, monkeypatch):
    for name, value in {"SWEEP_ID": "sweep1", "RUN_ID": "trial1", "NAME": "mine", "PROJECT": "project"}.items():
        monkeypatch.setenv(f"WANDB_{name}", value)
    track(replace(settings, mode="online", id="trial1", name="mine"), run, baseline)
    begun = {asked["jobType"]: asked for name, asked in reversed(server.calls) if name == "UpsertBucket"}
    assert (begun["simulated"]["name"], begun["simulated"]["sweep"]) == ("trial1", "sweep1")
    assert (begun["baseline"]["name"], begun["baseline"]["sweep"]) == (get_id(baseline), None)
    assert begun["baseline"]["displayName"] == baseline.manifest()["name"]


@pytest.mark.slow
def test_a_baseline_is_uploaded_if_the_server_answers_only_after_the_run(server, settings, run, baseline, monkeypatch):
    monkeypatch.setattr("harness.records.tracking.wandb_tracker.START_WAIT_S", 0.0)
    server.is_answering.clear()
    with replace(settings, mode="online").open(read_info(run)) as tracker:
        tracker.set_baseline(Reference.from_record(baseline), Target(0.5))
        tracker.log(ROWS)
        server.is_answering.set()
    check_curves(streamed(server.calls, get_id(run), "wandb-history.jsonl"))
    assert len(streamed(server.calls, get_id(baseline), "wandb-history.jsonl")) == len(baseline.rows())


@pytest.mark.slow
def test_a_baseline_that_is_not_uploaded_in_time_is_in_the_hint(server, settings, run, baseline, monkeypatch):
    monkeypatch.setattr("harness.records.tracking.wandb_tracker.BASELINE_WAIT_S", 1e-9)
    hint = track(replace(settings, mode="online"), run, baseline)
    (folder,) = unsent(settings, get_id(baseline))
    assert hint.startswith("http") and hint.endswith(f"; to upload: wandb sync wandb/{folder.name}")
    check_curves(streamed(server.calls, get_id(run), "wandb-history.jsonl"))


@pytest.mark.slow(except_for=["false"], all_cases=True)
@pytest.mark.parametrize("until_target", ["false", "true"])
def test_a_command_sends_the_curves_and_keeps_them_out_of_its_files(tmp_path, until_target):
    chosen = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2"]
    chosen += ["target.loss=2.1", "budget.epochs=1", "budget.observations=4", f"budget.until_target={until_target}"]
    done = command(*chosen, "hydra.run.dir=runs/one", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    run = Record(tmp_path / "runs/one")
    rows = read_offline(tmp_path / "runs", get_id(run)).rows
    assert [row[SPEEDUP] for row in rows if SPEEDUP in row]
    assert read_offline(tmp_path / "runs", run.summary()["speedup/baseline_id"]).run.job_type == "baseline"
    assert PREFIX not in json.dumps([run.rows(), run.summary()])
    revised = Revision.from_record(WandB("twinclock", None, "offline", "runs"), run).rows
    assert [row.get(SPEEDUP) for row in revised] == [row.get(SPEEDUP) for row in rows]


def test_a_copied_run_gives_wandb_the_baseline_that_it_holds(tmp_path, settings):
    run, baseline = write_real_pair(tmp_path)
    baseline_id = get_id(baseline)
    add_baselines(run, {"baseline": Reference.from_record(baseline).apply_timings([0.2])})
    shutil.rmtree(baseline.directory)
    assert not [*revise([Revision.from_record(settings, run)])]
    check_curves(read_offline(tmp_path, get_id(run)).rows)
    assert read_offline(tmp_path, baseline_id).rows[-1]["time/run_s"] == pytest.approx(10)
