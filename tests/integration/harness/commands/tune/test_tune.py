"""`twinclock tune`, `twinclock.tune` and `baseline=tuned`, as users type them."""

import json
import math
import re
import shlex
import signal
import time
from pathlib import Path
from statistics import geometric_mean

import pytest
import torch
from commands import Python, command, module
from patience import PATIENCE_S

import twinclock
from experiments.manual.__main__ import figure_of
from harness.commands.tune.arguments import parsed
from harness.commands.tune.cases import baselines_of, rows_of
from harness.errors import UserError
from harness.records.index import RunIndex
from harness.settings.invocation import replace_overrides

TUNE = "harness.commands.tune"
EASY = (
    "problem=least_squares",
    "problem.samples=400",
    "problem.features=4",
    "problem.condition=4",
    "target.loss=0.1",
    "tracking=files",
)
SMALL = ("algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=2", *EASY, "--seeds=2")


def tune(folder, *arguments):
    done = module(TUNE, *arguments, "--json=out.json", cwd=folder, timeout_s=10 * PATIENCE_S)
    assert done.returncode == 0, done
    return done, json.loads((folder / "out.json").read_text())


def summary_of(folder):
    return json.loads(Path(folder, "summary.json").read_text())


def trials_in(folder):
    return [
        json.loads(line)
        for path in folder.glob("runs/tunings/*/trials.jsonl")
        for line in path.read_text().splitlines()
    ]


@pytest.fixture(scope="module")
def tuning(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tuning")
    return folder, *tune(folder, *SMALL, "--jobs=1")


@pytest.mark.slow
def test_only_runs_with_fresh_seeds_are_reported(tuning):
    folder, done, (entry,) = tuning
    runs, baselines = ([summary_of(run) for run in each["runs"]] for each in (entry, entry["baseline"]))
    assert not {*entry["seeds"]} & {each["seed"] for each in trials_in(folder) if not each["case"]["folder"]}
    assert entry["time_to_target_s"] == pytest.approx(geometric_mean(each["target/time_s"] for each in runs))
    assert entry["time_to_target_low_s"] <= entry["time_to_target_s"] <= entry["time_to_target_high_s"]
    assert entry["speedup"] == pytest.approx(geometric_mean(each["speedup/time_to_target"] for each in runs))
    assert entry["speedup"] == pytest.approx(entry["throughput_speedup"] * entry["statistical_efficiency"])
    assert {each["run/num_workers"] for each in baselines} == {1}
    assert entry["command"] in done.stdout and "virtual" in done.stdout
    assert "Epochs over the learning rate" in next(folder.glob("runs/tunings/*/report.html")).read_text()


@pytest.mark.slow
def test_the_report_has_the_ranking_and_the_panels_of_a_comparison_with_the_speedup_of_the_tuning(tuning):
    folder, _, (entry,) = tuning
    (report,) = folder.glob("runs/tunings/*/report.html")
    unfolded = report.read_text().partition("<details>")[0]
    assert unfolded.index("ranking of") < unfolded.index("<h3>") and f">{entry['learning_rate']:g}</td>" in unfolded
    assert re.findall("<h3>(.*?)</h3>", unfolded) == [
        "Speedup",
        "Throughput",
        "Statistical efficiency",
        "Loss over run time",
        "Speedup over the loss reached",
        "Statistical efficiency over the loss reached",
    ]
    assert figure_of(report, "Speedup").data[0].x == (pytest.approx(entry["speedup"], rel=1e-4),)
    assert "baseline" in {line.name for line in figure_of(report, "Loss over run time").data}
    captions = " ".join(re.findall("<figcaption>(.*?)</figcaption>", report.read_text()))
    assert "fresh seeds" in captions and "untuned" not in captions
    assert "error bars: 95% intervals" in {line.name for line in figure_of(report, "Speedup over workers").data}
    assert report.read_text().count('<tr class="winner">') == (entry["outcome"] == "won")
    assert "time to\ntarget\n(virtual " in report.read_text()


@pytest.mark.slow
def test_the_progress_has_the_expected_trials_and_ends_with_those_that_ran(tuning):
    folder, done, _ = tuning
    *earlier, last = re.findall(r"tuning: (\d+) of (\d+) expected trials", done.stdout)
    assert (
        int(last[0]) == int(last[1]) == next(folder.glob("runs/tunings/*/trials.jsonl")).read_text().count('"result"')
    )
    assert all(int(ended) <= int(expected) < 2 * int(last[1]) for ended, expected in earlier)


def test_figures_that_cannot_be_written_are_refused_before_any_trial(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    with pytest.raises(UserError, match="--figures must name a folder"):
        parsed([f"--figures={tmp_path}/file/figures"])
    monkeypatch.setenv("BROWSER_PATH", "/no/browser")
    with pytest.raises(UserError, match="/no/browser is no file"):
        parsed([f"--figures={tmp_path}/figures"])


@pytest.mark.slow
def test_the_printed_command_repeats_the_first_run_with_the_tuned_baseline(tuning):
    folder, _, (entry,) = tuning
    done = command(*shlex.split(entry["command"])[2:], "hydra.run.dir=again", cwd=folder)
    assert done.returncode == 0 and "tuning the baseline" not in done.stdout, done
    again, first = summary_of(folder / "again"), summary_of(entry["runs"][0])
    assert again["speedup/baseline_tuned"] and again["speedup/baseline_id"] == first["speedup/baseline_id"]
    assert again["target/time_s"] == pytest.approx(first["target/time_s"], rel=1e-3)  # threads round differently


def test_a_resumed_tuning_runs_only_the_trials_that_it_lacks(tmp_path):
    _, entries = tune(tmp_path, *SMALL[:-1], "hardware/compute=fixed", "--seeds=1", "--jobs=1")
    (path,) = tmp_path.glob("runs/tunings/*/trials.jsonl")
    *earlier, last = path.read_text().splitlines(keepends=True)  # the last one is a run with a fresh seed
    path.write_text("".join(earlier) + last[:20])
    (entry,) = tune(tmp_path, "resume=last")[1]
    assert (entry["tuned"], entry["speedup"]) == (entries[0]["tuned"], entries[0]["speedup"])
    assert len(path.read_text().splitlines()) == len(earlier) + 2


@pytest.mark.slow
def test_synchronous_algorithms_share_their_trials_among_machines_and_asynchronous_ones_do_not():
    rows, refused = rows_of(
        ["algorithm=gossip,ad_psgd", "hardware=cpu,sim_wan", "hardware.num_workers=2", *EASY], [], None
    )
    real, simulated, *asynchronous = rows
    assert not refused and real.case.is_real and real.cheap == simulated.cheap and not real.cheap.is_real
    assert [row.cheap for row in asynchronous] == [row.case for row in asynchronous]
    assert sorted(row.setup.hardware.kind for row in baselines_of(rows)) == ["real", "simulated"]


@pytest.mark.parametrize(
    ("settings", "tuned"),
    [
        ([], ["algorithm.batch_size"]),
        (["algorithm.batch_size=8"], []),
        (["problem.minibatch_size=8"], []),
        (["algorithm=hogwild", "hardware=sim_numa2"], []),
    ],
)
def test_a_row_tunes_its_batch_unless_that_is_typed_or_a_native_kernel_runs(settings, tuned):
    (row,), _ = rows_of(replace_overrides(SMALL[:-1], settings), [], None, tunes_batch=True)
    assert [key for key, _ in row.question.others] == tuned


@pytest.mark.parametrize(
    ("settings", "keys", "said"),
    [
        (["seed=0,1"], [], "seed must have one value, got 2: use --seeds N"),
        (["algorithm=ensemble"], [], "algorithm=ensemble trains no model, or several"),
        (["objective=eval/loss"], [], "objective must be left out"),
        (["baseline=none"], [], "baseline must be left out"),
        ([], ["algorithm.period"], "--tune algorithm.period is no setting of these algorithms"),
        ([], ["algorithm.max_grad_norm"], "algorithm.max_grad_norm must be a number above 0"),
        ([], ["hardware.num_workers"], "--tune must name a setting of the algorithm"),
    ],
)
def test_a_mistake_is_refused_before_any_trial(settings, keys, said):
    with pytest.raises(UserError, match=said):
        rows_of([*SMALL[:-1], *settings], keys, None)


@pytest.mark.slow
def test_a_run_tunes_its_baseline_once(tmp_path):
    runs = [
        command(
            *SMALL[:-1], "baseline=tuned", "budget.epochs=4", f"seed={seed}", cwd=tmp_path, timeout_s=10 * PATIENCE_S
        )
        for seed in (0, 1)
    ]
    assert all(", tuned)" in run.stdout for run in runs), runs
    # Each tuning lists its result in the index a second time. A quick tuning prints no progress that could show it.
    ids = [entry.id for entry in RunIndex(tmp_path / "runs").entries()]
    assert len(ids) - len(set(ids)) == 1


@pytest.mark.slow
def test_an_interrupted_tuning_prints_how_to_resume(tmp_path):
    with Python(["-m", TUNE, *SMALL, "--jobs=2"], cwd=tmp_path) as process:
        deadline_s = time.monotonic() + 5 * PATIENCE_S
        while not [*tmp_path.glob("runs/tunings/*/trials.jsonl")] and time.monotonic() < deadline_s:
            time.sleep(0.05)
        process.send_signal(signal.SIGINT)
        assert process.poll(PATIENCE_S) == 130
        resume = process.stdout.read().split()[-1]
    assert tune(tmp_path, resume, "--jobs=1")[1][0]["seeds_reached"] == 2


@pytest.mark.slow
def test_a_users_model_is_tuned_from_python_with_an_extra_setting(tmp_path):
    inputs = torch.randn(256, 4, generator=torch.Generator().manual_seed(0))
    data, model = torch.utils.data.TensorDataset(inputs, inputs.sum(1, keepdim=True)), torch.nn.Linear(4, 1)
    settings = "algorithm=local_sgd", "hardware=sim_wan", "hardware.num_workers=2", "target.loss=0.01", "tracking=none"
    (entry,) = twinclock.tune(*settings, model=model, dataset=data, tune=["period"], seeds=2, jobs=1, quiet=True)
    assert 0.1 < entry["learning_rate"] < 1  # the Hessian is about 2 I, so that a step of 1 diverges
    assert entry["tuned"].keys() == {"algorithm.batch_size", "algorithm.period", "algorithm.learning_rate"}
    assert entry["speedup"] < math.inf
