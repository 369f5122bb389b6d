"""Slices give a stored baseline the speed that the machine has during a run, and change nothing in that run."""

import io
import multiprocessing
import threading
import time
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import torch
from composed import setup
from rich.console import Console
from torch import nn
from torch.utils.data import TensorDataset

from hardware.real.cores.topology import Core, Topology
from harness.records.record import Record
from harness.runner.baselines import repetition, slices
from harness.runner.baselines.comparison import find_baselines
from harness.runner.baselines.setups import make_baseline
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.run import execute_and_record
from harness.terminal.progress import Progress
from harness.terminal.speedup import describe_speedup

QUIET = Progress(Console(file=io.StringIO()))
KERNEL = ["algorithm=hogwild", "problem.synthetic_samples=4000", "budget.epochs=1", "budget.observations=2"]
KERNEL += ["hardware=cpu", "hardware.num_workers=2", "target.loss=0.68", "tracking=files"]


class SlowDropout(nn.Linear):
    def forward(self, inputs):
        time.sleep(0.01 * self.training)
        return super().forward(nn.functional.dropout(inputs, training=self.training))


def make_dataset():
    generator = torch.Generator().manual_seed(0)
    return TensorDataset(torch.randn(64, 3, generator=generator), torch.randn(64, 1, generator=generator))


def test_slices_during_a_run_change_none_of_its_values_and_leave_no_worker():
    problem = [
        "problem=custom",
        f"++problem.model={{_target_:{__name__}.SlowDropout,in_features:3,out_features:1}}",
        f"++problem.dataset={{_target_:{__name__}.make_dataset}}",
        "++problem.loss={_target_:torch.nn.MSELoss}",
    ]
    run = setup(*problem, "algorithm=all_reduce", "hardware=cpu", "hardware.num_workers=2", "budget.steps=70")
    taken = slices.Slices(make_baseline(run), QUIET)
    children = multiprocessing.active_children()
    losses = []
    for interlude in (None, taken):
        outcome = execute_setup(run, describe_run(run, {}, None), "", QUIET, interlude=interlude)
        losses.append([row["train/loss"] for row in outcome.rows])
    assert losses[0] == losses[1] and len(set(losses[0])) > 2
    assert taken.summarize({})[slices.SAMPLE_S] >= 0.01 / taken.sequential.algorithm.batch_size  # no sleep ends early
    assert set(multiprocessing.active_children()) <= set(children)
    assert "standby" not in [thread.name for thread in threading.enumerate()]


def test_a_native_kernel_takes_slices_without_drawing_random_numbers():
    taken = slices.Slices(make_baseline(setup(*KERNEL)), QUIET)
    state = torch.get_rng_state()
    taken.fill_up()
    assert taken.summarize({})[slices.COUNT] == slices.FEWEST_SLICES and torch.equal(state, torch.get_rng_state())


@pytest.fixture
def machine(monkeypatch):
    """Treat every run as long. Return a machine whose slices take `step_s` in turn, with a log of their CPUs."""
    machine = SimpleNamespace(step_s=[1e-6], cpus=[])

    def time_slice(cpu):
        machine.cpus.append(cpu)
        return machine.step_s[len(machine.cpus) % len(machine.step_s)]

    monkeypatch.setattr(slices, "start_standby", lambda *_: nullcontext(time_slice))
    monkeypatch.setattr(slices.Slices, "is_due", lambda self: False)
    monkeypatch.setattr(slices.Slices, "finish", slices.Slices.fill_up)
    monkeypatch.setattr(repetition, "SHORT_S", 0.0)
    monkeypatch.setattr("harness.runner.baselines.search.is_disturbed", lambda summary: False)
    return machine


def train(folder, *overrides):
    run = setup(*KERNEL, f"runs_dir={folder.parent}", *overrides)
    return execute_and_record(run, describe_run(run, {}, None), [], folder, QUIET)


def test_a_stored_curve_gets_the_speed_of_the_runs_cores_on_any_machine(machine, tmp_path):
    first = train(tmp_path / "first").summary
    machine.step_s = [1.2e-6, 2.4e-6]
    later = train(tmp_path / "later", "hardware=numa2")
    summary = later.summary
    assert summary["speedup/baseline_id"] == first["speedup/baseline_id"]
    recorded = Record(tmp_path / "baselines" / first["speedup/baseline_id"]).summary()
    assert first["speedup/baseline_s"] == pytest.approx(recorded["target/time_s"])
    assert summary["speedup/baseline_s"] == pytest.approx(1.6 * recorded["target/time_s"])  # the mean of two rates
    assert set(machine.cpus[-slices.FEWEST_SLICES :]) <= {cpus[0] for cpus in later.facts["pinning"] or [[None]]}
    margin = summary["speedup/timing_margin_frac"]
    assert first["speedup/timing_margin_frac"] == 0 and margin > 0.25 and "speedup/baseline_age_s" not in summary
    assert summary["speedup/time_to_target_high"] >= 1.25 * summary["speedup/time_to_target"]


def test_the_run_with_one_worker_gets_the_present_speed_too(machine, tmp_path):
    first = train(tmp_path / "first").summary
    machine.step_s = [2e-6]
    later = train(tmp_path / "later").summary
    first_rate, later_rate = (summary["perf/samples_per_s"] / summary["speedup/self"] for summary in (first, later))
    assert later_rate == pytest.approx(first_rate / 2)


def test_live_curves_wait_for_the_first_slices_and_then_have_their_speed(machine, tmp_path):
    baselines = find_baselines(setup(*KERNEL, f"runs_dir={tmp_path}"), QUIET, None)
    assert baselines.estimate_factor() is None
    machine.step_s = [3e-6]
    baselines.slices.fill_up()
    assert baselines.estimate_factor() == pytest.approx(3)


@pytest.mark.parametrize("reason", ["named", "no room", "failed slice"])
def test_a_baseline_that_keeps_its_recorded_time_says_how_old_it_is(reason, machine, tmp_path, monkeypatch):
    first = train(tmp_path / "first").summary
    machine.step_s = [] if reason == "failed slice" else [2e-6]
    if reason == "no room":
        monkeypatch.setattr(slices, "free_bytes", lambda: 0)
    baseline = first["speedup/baseline_id"] if reason == "named" else "auto"
    summary = train(tmp_path / "later", f"baseline={baseline}").summary
    assert summary["speedup/baseline_s"] == pytest.approx(first["speedup/baseline_s"])
    assert summary["speedup/baseline_age_s"] > 0 and " earlier)" in describe_speedup(summary)


def test_of_many_cores_a_few_of_each_socket_take_the_slices():
    cores = tuple(Core((cpu, cpu + 64), node=cpu // 32, socket=cpu // 32) for cpu in range(64))
    assert slices.choose_cpus(Topology(cores), range(128)) == [0, 32, 1, 33]
    assert slices.choose_cpus(Topology(cores), [5, 6, 69]) == [5, 6]
    assert slices.choose_cpus(Topology(cores[:2]), range(14)) == [0, 1]  # the others are slow cores
