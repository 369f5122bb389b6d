"""What a run is compared with."""

import json
import os
from types import SimpleNamespace

import pytest
from composed import node, setup
from run_folders import write_run

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.sgd import SGD
from harness.records.baselines import Reference
from harness.records.record import Record
from harness.runner.baselines.origin import run_key
from harness.runner.baselines.references import References
from harness.runner.baselines.search import confirm_references, find_references
from harness.runner.baselines.setups import make_baseline, make_sequential
from harness.runner.defaults.baseline import CONSTANT
from harness.settings.build import build

SMALL = ["hardware=sim_numa2", "problem=least_squares", "tracking=none"]
SMALL += ["problem.samples=1000", "problem.features=10"]


def list_trained_(ran, monkeypatch):
    """Train no baseline, and append its number of workers to `ran` instead."""

    def note(wanted, *_):
        ran.append(wanted.num_workers)
        return Reference([], {})

    monkeypatch.setattr("harness.runner.baselines.search._run_reference", note)


def test_baseline_is_the_native_kernel_where_there_is_one():
    run = setup("algorithm=all_reduce", *SMALL)
    assert make_baseline(run).algorithm == SGD(run.problem.learning_rate, 1, 1, PlainSGD(0.0), CONSTANT)
    assert make_baseline(run).num_workers == 1


def test_the_baselines_schedule_is_that_of_its_file():
    assert build(node("algorithm/schedule/constant"), "algorithm.schedule") == CONSTANT


def test_an_algorithm_that_is_its_own_baseline_runs_on_one_thread():
    chosen = ["hardware=cpu", "hardware.num_workers=1", "hardware.intra_op_threads=2", "problem=least_squares"]
    run = setup("algorithm=ensemble", *chosen, "tracking=none")
    assert (
        make_sequential(run).hardware == make_baseline(run).hardware
        and make_sequential(run).hardware.intra_op_threads == 1
    )
    assert make_sequential(run).algorithm == run.algorithm


def test_without_a_native_kernel_the_baseline_has_the_runs_batch_size():
    run = setup("algorithm=all_reduce", *SMALL[:1], "problem=digits_mlp", "algorithm.batch_size=8")
    assert make_baseline(run).algorithm == SGD(run.problem.minibatch_learning_rate, 8, 1, PlainSGD(0.0), CONSTANT)


def test_the_baseline_has_the_runs_learning_rate_if_both_take_single_samples():
    run = setup("algorithm=hogwild", *SMALL, "algorithm.learning_rate=0.003")
    assert make_baseline(run).algorithm == SGD(0.003, 1, 1, PlainSGD(0.0), CONSTANT)


@pytest.mark.parametrize(
    "change",
    [
        "seed=1",
        "budget.epochs=2",
        "problem.noise=0.2",
        "data=replicated",
        "hardware.network.latency_s=1",
        "algorithm=sgd",
    ],
)
def test_every_setting_that_affects_the_result_is_in_the_baseline_key(change):
    assert run_key(setup("algorithm=hogwild", *SMALL)) != run_key(setup("algorithm=hogwild", *SMALL, change))


@pytest.mark.parametrize(("baseline", "runs"), [("auto", 0), ("fresh", 2)])
def test_baseline_fresh_runs_again_a_baseline_that_auto_would_reuse(monkeypatch, tmp_path, baseline, runs):
    ran = []
    list_trained_(ran, monkeypatch)
    monkeypatch.setattr(
        "harness.runner.baselines.search._read_if_intact", lambda record, target_loss: Reference([], {})
    )
    found = SimpleNamespace(find=lambda key: Record(tmp_path))
    find_references(setup("algorithm=hogwild", *SMALL, f"baseline={baseline}"), found, None)
    assert ran == [1] * runs


@pytest.mark.parametrize("rate", [0, "fast", None])
def test_a_baseline_whose_files_were_edited_runs_again(monkeypatch, tmp_path, rate):
    ran, rates = [], {"perf__samples_per_s": 5.0, "time__run_s": 2.0}
    list_trained_(ran, monkeypatch)
    record = Record(write_run(tmp_path / "run", **rates))
    run = setup("algorithm=hogwild", *SMALL)
    find_references(run, SimpleNamespace(find=lambda key: record), None)
    assert ran == []
    (tmp_path / "run/summary.json").write_text(json.dumps(record.summary() | {"perf/samples_per_s": rate}))
    find_references(run, SimpleNamespace(find=lambda key: record), None)
    assert ran == [1, 1]  # the sequential run, and the same algorithm alone


@pytest.mark.parametrize(("loss", "runs"), [(2.0, 0), (2.01, 2)])
def test_a_baseline_that_began_with_another_loss_runs_again(monkeypatch, loss, runs):
    ran, earlier = [], References(Reference([{"train/loss": 2.0}], {}, is_reused=True), None)
    list_trained_(ran, monkeypatch)
    outcome = SimpleNamespace(rows=[{"train/loss": loss}], failure=None)
    confirm_references(earlier, outcome, setup("algorithm=hogwild", *SMALL), None, SimpleNamespace(say=print))
    assert len(ran) == runs


@pytest.mark.parametrize(("lost", "is_own", "runs"), [(0.01, False, 0), (0.5, False, 2), (0.5, True, 0)])
def test_a_disturbed_baseline_of_an_earlier_command_runs_again(monkeypatch, tmp_path, lost, is_own, runs):
    ran, rates = [], {"perf__samples_per_s": 5.0, "time__run_s": 2.0, "perf__disturbed_frac": lost}
    record = Record(write_run(tmp_path / "run", **rates))
    list_trained_(ran, monkeypatch)
    monkeypatch.setattr(
        "harness.runner.baselines.origin.measured_here", {record.summary()["run/id"]} if is_own else set()
    )
    index = SimpleNamespace(find=lambda key: record)
    find_references(setup("algorithm=hogwild", *SMALL), index, SimpleNamespace(say=print))
    assert len(ran) == runs


@pytest.mark.parametrize(("algorithm", "num_keys"), [("sgd", 1), ("all_reduce", 1), ("parameter_server", 2)])
def test_only_a_run_of_several_ranks_has_its_network_in_its_key(algorithm, num_keys):
    alone = [*SMALL, f"algorithm={algorithm}", "hardware=sim_ethernet", "hardware.num_workers=1"]
    keys = {run_key(setup(*alone, f"hardware.network.bandwidth_bytes_per_s={rate}")) for rate in (1e7, 1e9)}
    assert len(keys) == num_keys


def test_the_target_is_part_of_the_baseline_key_since_probes_locate_it():
    assert run_key(setup("algorithm=sgd", *SMALL)) != run_key(setup("algorithm=sgd", *SMALL, "target.loss=0.5"))


def test_a_changed_data_file_changes_the_key(tmp_path):
    file = tmp_path / "rows.svm"
    file.write_text("1 1:1\n-1 2:1\n" * 10)
    overrides = ["algorithm=sgd", "hardware=sim_numa2", "problem=svm", f"problem.path={file}", "tracking=none"]
    before = run_key(setup(*overrides))
    os.utime(file, (1, 1))
    assert run_key(setup(*overrides)) != before
