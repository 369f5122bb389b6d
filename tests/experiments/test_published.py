"""Every published behaviour in experiments/, reduced to seconds: who wins, and where not."""

import json
import re
from importlib import import_module
from pathlib import Path

import pytest

from experiments.pictures import numbers
from experiments.sweeping import choose_best, where
from harness.errors import UserError

ROOT = Path(__file__).parents[2]
NAMES = sorted(path.parent.name for path in (ROOT / "experiments").glob("*/picture.svg"))


def module(name):
    return import_module(f"experiments.{name}.__main__")


def run(name, *overrides, **labels):
    """The row of one case, with further overrides."""
    (case,) = [case for case in module(name).CASES if where([case.labels], **labels)]
    return case.row(*overrides)


@pytest.mark.parametrize("name", NAMES)
def test_stored_results_match_the_cases(name):
    labels = [case.labels for case in module(name).CASES]
    assert [
        {key: row[key] for key in own} for own, row in zip(labels, module(name).EXPERIMENT.rows(), strict=True)
    ] == (labels)


@pytest.mark.parametrize("name", NAMES)
def test_a_readme_quotes_what_was_measured(name):
    text = (ROOT / "experiments" / name / "README.md").read_text()
    assert len(text.splitlines()) <= 55 and f"python -m experiments.{name}\n" in text and "](picture.svg)" in text
    experiment = module(name).EXPERIMENT
    measured = leaves(json.loads(json.dumps(experiment.figures(experiment.rows()))))
    assert list_numbers(read_cells(text)) == list_numbers(measured.values())


def read_cells(text):
    """Return the cells of a page's tables, without the heads of rows and columns."""
    cells = []
    for table in re.findall(r"(?:^\|.*\n)+", text, re.M):
        for row in table.splitlines()[2:]:
            cells += row.split("|")[2:]
    return cells


def list_numbers(values):
    """Return the numbers that some values or texts contain, sorted."""
    text = " ".join(map(str, values)).replace(",", "")
    return sorted(map(float, re.findall(r"-?\d[\d.]*(?:e[-+]\d+)?", text)))


def leaves(value, path=""):
    """All that is in nested mappings and lists, by its place."""
    inner = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else None
    return (
        {path: value}
        if inner is None
        else {k: v for key, each in inner for k, v in leaves(each, f"{path}/{key}").items()}
    )


@pytest.mark.parametrize("name", NAMES)
def test_each_picture_shows_the_stored_results(name):
    experiment = module(name).EXPERIMENT
    figures = json.loads(experiment.draw(experiment.rows()).to_json()), numbers(experiment.picture)
    for figure in figures:
        del figure["layout"]["template"]  # the style of all figures
    drawn, there = map(leaves, figures)
    assert drawn == pytest.approx(there)  # processors differ in the last digits of a logarithm


def test_an_override_applies_to_every_case_unless_cases_vary_it(tmp_path):
    experiment = module("large_batches").EXPERIMENT
    changed = experiment.changed(["problem=cnn"])
    assert all(case.overrides[-1] == "problem=cnn" for case in changed.cases)
    assert changed.results == Path("runs/experiments/large_batches/results.jsonl")
    for refused in ("algorithm.period=3", "seed=1", "fast"):
        with pytest.raises(UserError, match=refused.partition("=")[0]):
            experiment.changed([refused])


def test_the_gallery_shows_every_picture():
    text = (ROOT / "experiments/README.md").read_text()
    assert sorted(re.findall(r"\((\w+)/picture\.svg\)", text)) == NAMES


def test_one_seed_that_misses_the_target_rules_out_a_learning_rate():
    rows = [{"rate": 1, "time_s": 1}, {"rate": 1}, {"rate": 2, "time_s": 6}, {"rate": 3, "time_s": 5}]
    assert choose_best(rows, "rate", "time_s") == rows[3:]
    with pytest.raises(UserError, match=r"rate.*target\.loss"):
        choose_best(rows[:2], "rate", "time_s")


def test_the_runs_that_bounded_staleness_compares_end_at_the_target():
    staleness = module("bounded_staleness")
    rows = staleness.EXPERIMENT.rows()
    for situation in staleness.SITUATIONS:
        for method in staleness.METHODS:
            assert all(row["train/loss"] <= 0.4 for row in staleness.chosen(rows, situation, method))


SOON = ("target.loss=1.8", "budget.epochs=3")


def staleness_row(situation, method, *overrides):
    labels = {"step": 0.07, "seed": 0, "epochs": 8}
    return run("bounded_staleness", *overrides, situation=situation, method=method, **labels)


@pytest.mark.slow
def test_ssp_beats_bsp_under_jitter():
    rows = [staleness_row("jitter", f"SSP {s}") for s in (0, 3)]
    assert rows[0]["target/time_s"] > 1.5 * rows[1]["target/time_s"]
    assert rows[1]["stat/epochs_to_target"] < 1.05 * rows[0]["stat/epochs_to_target"]


@pytest.mark.slow
def test_only_asynchronous_methods_escape_a_permanent_straggler():
    bsp_s, backup_s, gossip_s = (
        staleness_row("straggler", method, *SOON)["target/time_s"] for method in ("SSP 0", "backup 1", "AD-PSGD")
    )
    assert bsp_s > 2 * max(backup_s, gossip_s)


@pytest.mark.slow
def test_ssp_gains_on_a_permanent_straggler_only_once_and_not_every_epoch():
    def gained_s(epochs):
        length = f"budget.epochs={epochs}", "budget.observations=1"
        bsp, ssp = (staleness_row("straggler", f"SSP {s}", *length) for s in (0, 3))
        return epochs * (bsp["perf/time_per_epoch_s"] - ssp["perf/time_per_epoch_s"])

    assert gained_s(6) < 1.2 * gained_s(2)


@pytest.mark.slow
def test_strong_scaling_speeds_up_and_then_slows_down():
    short = ("budget.epochs=0.5", "budget.observations=1")
    few, peak, many = (
        run("communication_bound", *short, latency_s=2e-4, workers=workers)["perf/samples_per_s"]
        for workers in (2, 8, 32)
    )
    assert few < peak > many


@pytest.mark.slow
def test_parameter_servers_beat_a_ring_only_at_high_latency():
    def samples_per_s(latency_s, method):
        return run("sharded_servers", latency_s=latency_s, method=method)["perf/samples_per_s"]

    assert samples_per_s(1e-2, "8 servers") > 4 * samples_per_s(1e-2, "ring")
    assert 2 * samples_per_s(1e-5, "1 server") < samples_per_s(1e-5, "ring")
    assert samples_per_s(1e-5, "8 servers") < 1.1 * samples_per_s(1e-5, "ring")


def gossip(method, latency_s, bandwidth):
    return run("gossip_crossover", method=method, latency_s=latency_s, bandwidth_bytes_per_s=bandwidth)


@pytest.mark.slow
def test_gossip_wins_in_throughput_at_high_latency_but_not_in_epochs():
    ours, theirs = (gossip(name, 1e-3, 1.25e9)["perf/samples_per_s"] for name in ("D-PSGD", "all-reduce"))
    assert ours > 3 * theirs
    epochs = [
        run("gossip_crossover", "target.loss=2", "budget.epochs=5", method=name, seed=0)["stat/epochs_to_target"]
        for name in ("D-PSGD", "all-reduce")
    ]
    assert epochs[0] > epochs[1]


@pytest.mark.slow
def test_gossip_hides_messages_only_if_they_take_no_longer_than_its_computing():
    def gain(method, bandwidth):
        ours, theirs = (gossip(name, 1e-6, bandwidth)["perf/samples_per_s"] for name in (method, "all-reduce"))
        return ours / theirs

    assert gain("D-PSGD", 2.5e7) > 1.1 > 1 > gain("D-PSGD, no overlap", 2.5e7)
    assert gain("D-PSGD", 1.25e6) < 1


def test_the_best_period_grows_as_bandwidth_falls():
    local = module("local_period")  # test_stored_results.py runs some of these rows again
    rows = local.EXPERIMENT.rows()
    found = local.figures(rows)
    best = [found[f"{bandwidth:g} bytes/s"]["best"] for bandwidth in local.BANDWIDTHS]
    assert best == sorted(best)
    assert best[0] < best[-1] < max(local.PERIODS)
    assert all(row["averages"] > 1 for period in local.PERIODS for row in local.choose_runs(rows, period))


@pytest.mark.slow
def test_local_steps_keep_more_statistical_efficiency_than_large_batches():
    loose = ("target.loss=1",)
    labels = {"period": 8, "learning_rate": 0.8, "seed": 0}
    local, large = (
        run("large_batches", *loose, method=method, **labels)["stat/epochs_to_target"]
        for method in ("local SGD", "all-reduce")
    )
    small = run("large_batches", *loose, method="local SGD", **labels | {"period": 1})["stat/epochs_to_target"]
    assert small < local < large / 1.5


def test_fedbuff_saves_much_time_but_few_client_trips():
    experiment = module("buffered_federated").EXPERIMENT  # test_stored_results.py runs some of these rows again
    low, high = experiment.figures(experiment.rows()).values()
    assert low["trips_ratio"] > 1 > high["trips_ratio"] > 0.5  # the paper has 1 / 3.3
    assert 1 < low["speedup"] < high["speedup"]


@pytest.mark.slow
def test_ddp_sends_less_than_fsdp_and_fsdp_less_than_tensor_parallelism():
    step = ("problem.samples=16", "budget.epochs=1", "problem.width=64", "problem.hidden=176", "problem.context=32")
    copies, shards, split = (
        run("splitting_and_bandwidth", *step, method=method, bandwidth_bytes_per_s=1.25e7)["perf/samples_per_s"]
        for method in ("DDP", "FSDP", "tensor")
    )
    assert copies > 1.3 * shards > 1.3 * split


@pytest.mark.slow
def test_more_micro_batches_are_faster_until_they_are_too_small():
    one_batch = ("budget.epochs=0.7",)
    whole, some, tiny = (
        run("pipeline_depth", *one_batch, workers=2, micro_batches=m)["perf/samples_per_s"] for m in (1, 4, 64)
    )
    assert some > 1.3 * max(whole, tiny)


@pytest.mark.slow  # test_predicted_closed_forms.py has their bubbles
def test_schedules_with_smaller_bubbles_win():
    one_batch = ("budget.epochs=0.7",)
    pace = [
        run("pipeline_depth", *one_batch, order=order)["perf/samples_per_s"]
        for order in ("model parallel", "GPipe", "interleaved", "ZB-H1")
    ]
    assert pace == sorted(pace)  # test_stored_results.py has the margins, which depend on the cost of an operator


@pytest.mark.slow
def test_sharding_divides_memory_and_checkpointing_frees_activations():
    whole, optimizer, sharded, forgetful = (
        run("sharding_memory", "problem.layers=2", "problem.samples=4", method=method, workers=2)
        for method in ("replicated", "ZeRO-1", "FSDP", "FSDP, checkpointing")
    )
    kept = [row["mem/parameter_bytes_max"] for row in (whole, optimizer, sharded, forgetful)]
    assert kept == pytest.approx([kept[0], kept[0], kept[0] / 2, kept[0] / 2], rel=1e-5)  # a row has six digits
    assert optimizer["mem/optimizer_bytes_max"] == pytest.approx(whole["mem/optimizer_bytes_max"] / 2, rel=1e-3)
    assert whole["mem/activation_bytes_max"] == sharded["mem/activation_bytes_max"]
    assert forgetful["mem/activation_bytes_max"] < sharded["mem/activation_bytes_max"] / 4


@pytest.mark.slow
def test_computing_hides_communication_until_communication_takes_longer():
    def row(method, bandwidth):
        return run("overlap_limit", "problem.samples=16", method=method, bandwidth=bandwidth)

    fast, slow = row("FSDP", 4e9), row("FSDP", 1.25e8)
    assert fast["perf/compute_frac"] > 0.9 > 0.5 > slow["perf/compute_frac"]
    assert fast["perf/overlap_frac"] > slow["perf/overlap_frac"]
    plain = row("FSDP without overlap", 4e9)
    assert plain["perf/overlap_frac"] == 0 and plain["perf/compute_frac"] < fast["perf/compute_frac"]


@pytest.mark.slow
def test_a_shared_model_stops_scaling_across_sockets_and_replicas_do_not():
    def speed(sharing, workers):
        short = ("problem.synthetic_samples=4000", "budget.epochs=4", "budget.observations=4")
        return run("sockets", *short, sharing=sharing, workers=workers)["perf/samples_per_s"]

    alone = speed("shared", 1)
    assert speed("shared", 4) < 0.5 * alone
    assert speed("replica_per_node", 4) > alone
    assert speed("shared", 16) < speed("replica_per_node", 16) < speed("replica_per_worker", 16)


@pytest.mark.slow
def test_a_mesh_without_tensor_parallelism_exposes_less_communication():
    def row(tensor):
        small = ("problem.layers=2", "problem.vocabulary=1024", "hardware.num_workers=16", "problem.samples=16")
        return run("best_mesh", *small, tensor=tensor, pipeline=1, checkpointing=True)

    flat, split = row(1), row(8)
    assert flat["predicted/mfu"] > split["predicted/mfu"]
    assert flat["predicted/exposed_comm_frac"] < split["predicted/exposed_comm_frac"]


def test_on_four_sites_streaming_beats_diloco_and_diloco_beats_data_parallelism():
    experiment = module("four_sites").EXPERIMENT  # test_stored_results.py runs some of these rows again
    plain, diloco, streaming = experiment.figures(experiment.rows()).values()
    assert all(a < b < c for a, b, c in zip(*(each["utilisation"] for each in (plain, diloco, streaming)), strict=True))
    assert plain["loss"] > diloco["loss"] > streaming["loss"]
    for row in where(experiment.rows(), trains=True):
        assert row["timed_as/step_s"] == pytest.approx(row["timed_as/predicted_step_s"], rel=0.03)
