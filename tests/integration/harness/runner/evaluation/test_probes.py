"""Probes and rows of the history share their snapshots and evaluations, and snapshots wait in memory."""

import gc
import weakref

import pytest
import torch
from composed import setup
from rich.console import Console

from harness.core.contract.observation import Observation
from harness.core.serialization import spool
from harness.core.worker.observing.observer import Observer
from harness.runner.evaluation.snapshots import Evaluator
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from harness.terminal.progress import Progress

DIGITS = ("problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2", "tracking=none", "budget.epochs=2")


def run(*overrides):
    built = setup(*overrides)
    outcome = execute_setup(built, describe_run(built, {}, None), "", Progress(Console(quiet=True)))
    assert outcome.failure is None, outcome.failure
    return outcome


def record_calls(monkeypatch, owner, name):
    calls = []
    method = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(name) or method(*arguments))
    return calls


@pytest.mark.parametrize(
    ("algorithm", "reporters"),
    [("all_reduce", 1), pytest.param("gossip", 2, marks=pytest.mark.slow)],
)
def test_each_model_is_copied_and_evaluated_once(monkeypatch, algorithm, reporters):
    copies = record_calls(monkeypatch, Observer, "_snapshot")
    evaluations = record_calls(monkeypatch, Evaluator, "metrics")
    outcome = run(f"algorithm={algorithm}", *DIGITS, "target.loss=1.4")
    steps = {row["progress/update"] for row in (*outcome.rows[1:], *outcome.probes)}
    assert outcome.summary["target/decided"] and len(outcome.rows) == 41
    assert len(evaluations) == len(steps) == len(copies) / reporters
    late = {probe["progress/update"] for probe in outcome.probes if probe["progress/epoch"] > 0.7}
    assert late and late <= {row["progress/update"] for row in outcome.rows}


def test_evaluation_points_move_to_probes_only_if_the_user_has_not_chosen_them():
    def plan(*overrides, probes=True):
        return make_program(setup("algorithm=all_reduce", *DIGITS, "budget.epochs=10", *overrides), probes)

    even = plan(probes=False).milestones
    shared = plan()
    assert len(shared.milestones) == len(even) and shared.milestones[-1] == even[-1]
    assert max(abs(moved - point) for moved, point in zip(shared.milestones, even, strict=True)) <= even[0] / 2 + 1
    assert {*shared.milestones} & {*shared.probes}
    for chosen in ("budget.observations=10", "budget.patience=3"):
        assert plan(chosen).milestones == plan(chosen, probes=False).milestones
        assert plan(chosen).probes == shared.probes


def test_the_chunks_of_a_native_kernel_do_not_depend_on_the_resolution():
    kernel = ("algorithm=hogwild", "problem.synthetic_samples=4000", "hardware=sim_cpu", "hardware.num_workers=2")
    coarse, fine = (make_program(setup(*kernel, f"target.resolution={value}"), True) for value in (0.5, 0.01))
    assert (coarse.chunk, coarse.chunk_growth) == (fine.chunk, fine.chunk_growth)


def test_the_large_snapshots_of_an_earlier_run_are_freed(monkeypatch, tmp_path):
    gc.freeze()  # so that the collection searches only newer objects
    monkeypatch.setattr(spool, "BULKY_BYTES", spool.MAPPED_BYTES)
    cycle = [spool.hold_or_spool(Observation(0.0, 0.0, 1, 1, torch.ones(spool.MAPPED_BYTES // 4)), tmp_path)]
    cycle.append(cycle)
    parameters = weakref.ref(cycle[0].parameters)
    del cycle
    spool.free_earlier_runs()
    assert parameters() is None


def test_snapshots_go_to_disk_only_while_those_in_memory_fill_their_share(monkeypatch, tmp_path):
    monkeypatch.setattr(spool, "HELD_BYTES", 2 * spool.MAPPED_BYTES + sum(held.nbytes() for held in spool._held))
    files = record_calls(monkeypatch, spool.TensorFile, "open")

    def keep():
        return spool.hold_or_spool(Observation(0.0, 0.0, 1, 1, torch.ones(spool.MAPPED_BYTES // 4)), tmp_path)

    waiting = [keep(), keep()]
    assert not files
    waiting.append(keep())
    assert len(files) == 1 and waiting[2].parameters.all()
    del waiting[0]
    keep()
    assert len(files) == 1
