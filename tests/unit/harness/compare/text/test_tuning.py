"""The command that a sweep offers for a fair comparison."""

import json
import shlex
from itertools import product

import pytest
from run_folders import write_run
from trained_runs import curve, write_trained

from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.reading.targets import retargeted
from harness.compare.text.caveats import list_doubts
from harness.compare.text.tuning import join_commands
from harness.records.record import Record
from harness.target import Target
from harness.terminal.calls import advise_python_caller
from harness.terminal.caveats import Caveat, store_caveats_
from harness.terminal.speedup import FAIR


def test_the_sweep_and_its_report_offer_to_tune_all_algorithms_also_those_without_the_warning(tmp_path):
    for number, (name, seed) in enumerate(product(("ddp", "gossip", "hogwild"), (0, 1))):
        command = f"twinclock tune algorithm={name} seed={seed} problem=digits_mlp"
        warning = None if name == "hogwild" else f"it is unfair; for a fair comparison: {command}"
        summary = {"speedup__tune_command": command, "run__warning": warning, "perf__time_per_epoch_s": 1.0}
        summary["run__rate_source"] = "problem"
        Record(write_run(tmp_path / str(number), algorithm=name, seed=seed, **summary)).amend({"group": "sweep"})
    offer = f"it is unfair; tune the rates {FAIR}twinclock tune algorithm=ddp,gossip,hogwild problem=digits_mlp"
    assert list_warnings(tmp_path) == [f"in 2 rows of ddp and gossip, {offer}"]


def write_job(sweep, number, overrides, caveat=None, **summary):
    """Write a job of a sweep with its command to tune, and with Hydra's copy of its overrides."""
    settings = dict(word.split("=") for word in overrides.split())
    summary = {"speedup/tune_command": f"twinclock tune {overrides}", "perf/time_per_epoch_s": 1.0} | summary
    summary["run/rate_source"] = "problem"
    store_caveats_(summary, [caveat])
    folder = sweep / f"{number}-{settings['algorithm']}"
    write_run(folder, algorithm=settings["algorithm"], workers=int(settings["hardware.num_workers"]), **summary)
    Record(folder).amend({"group": sweep.name})
    typed = {"hydra": [], "task": [*overrides.split(), "baseline=fresh"]}
    hydra = {"runtime": {"config_sources": [], "cwd": str(sweep)}, "overrides": typed}
    (folder / ".hydra").mkdir()
    (folder / ".hydra/hydra.yaml").write_text(json.dumps({"hydra": hydra}))


def write_unfair_job(sweep, number, overrides, **summary):
    write_job(
        sweep, number, overrides, Caveat("unfair", "it is unfair", f"{FAIR}twinclock tune {overrides}"), **summary
    )


def list_warnings(*folders):
    return [doubt.text for doubt in list_doubts(tables(read_runs(folders)[0])) if doubt.label == "warning"]


def test_a_large_sweep_offers_its_own_command_with_its_values_in_their_order(tmp_path):
    recipe = {"speedup/recipe_command": "twinclock tune --recipe"}
    for number, (name, workers) in enumerate(product(("ddp", "gossip", "local_sgd", "fsdp"), (4, 8, 16))):
        write_unfair_job(tmp_path, number, f"algorithm={name} hardware.num_workers={workers}", **recipe)
    (warning,) = list_warnings(tmp_path)
    assert warning.endswith(f"{FAIR}twinclock tune algorithm=ddp,gossip,local_sgd,fsdp hardware.num_workers=4,8,16")


@pytest.mark.parametrize("is_in_summary", [True, False])
def test_the_command_has_the_target_that_the_comparison_has_set(tmp_path, is_in_summary):
    folder = write_trained(tmp_path / "0", "ddp", curve(2))
    command = "twinclock tune algorithm=ddp target.loss=0.5"
    summary = Record(folder).summary()
    if is_in_summary:
        summary["speedup/tune_command"] = command
    store_caveats_(summary, [Caveat("unfair", "it is unfair", f"{FAIR}{command}")])
    Record(folder).finish(summary, "finished")
    Record(folder).amend({"group": "sweep"})
    kept = "twinclock tune algorithm=ddp" if is_in_summary else command  # `target.value` overrides `target.loss`
    offer = f"{kept} target.metric=train/loss target.value=0.7 target.mode=min"
    runs = [retargeted(run, Target(0.7)) for run in read_runs([tmp_path])[0]]
    assert offer in [doubt.command for doubt in list_doubts(tables(runs))]
    call = (
        'twinclock.tune with the same arguments and "target.metric=train/loss", "target.value=0.7", "target.mode=min"'
    )
    with advise_python_caller():
        assert call in [doubt.command for doubt in list_doubts(tables(runs))]


def test_an_old_warning_that_goes_on_after_its_command_stays_whole(tmp_path):
    ending = "twinclock tune algorithm=ddp; the baseline's rate is low"
    write_run(tmp_path / "0", run__warning=f"it is unfair; {FAIR}{ending}", perf__time_per_epoch_s=1.0)
    (warning,) = list_warnings(tmp_path)
    assert warning.endswith(ending)


def test_the_command_also_tunes_the_jobs_that_diverged(tmp_path):
    write_unfair_job(tmp_path, 0, "algorithm=ddp hardware.num_workers=4")
    diverged = {"run/status": "diverged", "speedup/tune_command": None}
    write_job(tmp_path, 1, "algorithm=diloco hardware.num_workers=8 algorithm.period=2", **diverged)
    (warning,) = list_warnings(tmp_path)
    assert warning.endswith("twinclock tune algorithm=ddp,diloco hardware.num_workers=4,8 algorithm.period=2")


@pytest.mark.parametrize(("other_sweep", "keeps_fix"), [("first", False), ("second", True)])
def test_the_command_replaces_the_advice_on_rates_of_the_jobs_that_it_tunes(tmp_path, other_sweep, keeps_fix):
    write_unfair_job(tmp_path / "first", 0, "algorithm=ddp hardware.num_workers=4")
    rose = Caveat("unsteady", "train/loss rose", "try algorithm.learning_rate=0.025")
    write_job(tmp_path / other_sweep, 1, "algorithm=hogwild hardware.num_workers=4", rose)
    (warning,) = [warning for warning in list_warnings(tmp_path) if rose.sentence in warning]
    assert (rose.fix in warning) == keeps_fix


def test_advice_on_the_rate_of_one_job_becomes_a_tuning_of_the_sweep(tmp_path):
    rose = Caveat("unsteady", "train/loss rose", "try algorithm.learning_rate=0.025")
    write_job(tmp_path, 0, "algorithm=ddp hardware.num_workers=4")
    write_job(tmp_path, 1, "algorithm=hogwild hardware.num_workers=4", rose)
    (warning,) = list_warnings(tmp_path)
    assert warning.endswith("tune the rates: twinclock tune algorithm=ddp,hogwild hardware.num_workers=4")


@pytest.mark.parametrize("key", ["algorithm.learning_rate", "problem.minibatch_learning_rate"])
def test_a_joined_command_keeps_its_folders_and_lists_and_leaves_the_rate_to_the_tuning(key):
    start = ["twinclock", "tune", "--config-dir=my study", "~target.loss", "seed=3"]
    commands = []
    for sizes, rate in product(("[8,8]", "[16]"), (0.1, 0.2)):
        commands.append(shlex.join([*start, f"problem.hidden_sizes={sizes}", f"{key}={rate}"]))
    assert shlex.split(join_commands(commands)) == [*start, "problem.hidden_sizes=[8,8],[16]"]
