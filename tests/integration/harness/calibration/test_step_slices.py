"""A twin times its steps in alternating slices. Simulated cores with a drifting clock are the judge of the method."""

import math
from dataclasses import replace

import pytest
import torch
import torch.distributed as dist
from composed import setup
from torch import nn
from torch.utils.data import TensorDataset

from harness.calibration import twins
from harness.core.worker.untimed.start import ClockWithSetup
from harness.runner.baselines.setups import make_baseline
from harness.runner.twin import timing
from harness.runner.twin.rounds import average_rounds

RUN = ["problem=digits_mlp", "problem.hidden_sizes=[4]", "algorithm=all_reduce", "algorithm.batch_size=16"]
CORES = ["hardware=sim_cpu", "hardware/compute=fixed", "hardware.num_workers=2"]
SAMPLE_S = 5e-4
DRIFT_S = 1.0  # in this time the machine becomes e times as slow


def time_rounds(timers, groups):
    return average_rounds(timing._measure_rounds(timers, groups, lambda rounds: None))


@pytest.fixture(autouse=True)
def _two_cores(monkeypatch):
    monkeypatch.setattr("harness.runner.setup.count_usable_cores", lambda rounding: 2)
    monkeypatch.setattr(timing, "ROUNDS", 1)


def make_timers(*overrides):
    run = setup(*overrides)
    return [timing.make_timer(make_baseline(run)), timing.make_timer(run)]


class DriftingMachine:
    """Simulated cores that become ever slower, also from one execution to the next."""

    def __init__(self, hardware):
        self.hardware = replace(hardware, compute=replace(hardware.compute, seconds_per_sample=SAMPLE_S))
        self.elapsed_s = 0.0

    def take_cores(self, num_workers, transport):
        self.hardware = replace(self.hardware, num_workers=num_workers)
        return self

    def execute(self, program, progress):
        execution = self.hardware.execute(program, progress)
        self.elapsed_s += execution.run_s
        return execution

    def distort(self, time_s):
        return DRIFT_S * math.exp((self.elapsed_s + time_s) / DRIFT_S)


def test_a_drift_of_the_machine_cancels_in_slices_but_not_between_measurements(monkeypatch):
    baseline, run = make_timers(*RUN, *CORES)
    baseline = replace(baseline, algorithm=replace(baseline.algorithm, batch_size=8))
    machine = DriftingMachine(run.hardware)
    timers = [replace(timer, hardware=replace(timer.hardware, memory=None)) for timer in (baseline, run)]  # no pinning
    now = ClockWithSetup.now
    monkeypatch.setattr(ClockWithSetup, "now", lambda clock: machine.distort(now(clock)))
    monkeypatch.setattr(twins, "real", machine.take_cores)

    def measure_ratio(groups):
        machine.elapsed_s = 0.0
        one_core, two_cores = time_rounds(timers, groups)
        return two_cores.step_s / one_core.step_s

    # The step with twice the batch is later by one slice of 0.02 s, or by a whole measurement of 0.25 s.
    assert measure_ratio(timing._group_timers(timers)) == pytest.approx(2, rel=0.03)
    assert measure_ratio([[0], [1]]) > 2 * 1.2


def test_the_time_of_each_worker_is_kept_if_their_cores_are_equal(monkeypatch):
    timer = make_timers(*RUN, *CORES)[1]
    machine = DriftingMachine(replace(timer.hardware, stragglers={1: 2.0}))
    timer = replace(timer, hardware=replace(timer.hardware, memory=None))
    monkeypatch.setattr(twins, "real", machine.take_cores)
    monkeypatch.setattr(timing, "ROUND_S", 0.02)
    monkeypatch.setattr(timing, "_count_equal_cores", lambda: 2)
    (step,) = timing._time_slices([timer])
    assert step.workers_s == pytest.approx((16 * SAMPLE_S, 32 * SAMPLE_S))
    monkeypatch.setattr(timing, "_count_equal_cores", lambda: 1)
    assert timing._time_slices([timer])[0].workers_s == ()


def make_dataset():
    generator = torch.Generator().manual_seed(0)
    return TensorDataset(torch.randn(64, 3, generator=generator), torch.randn(64, 1, generator=generator))


def make_model():
    return nn.Linear(3, 1)


class CountingLoss(nn.MSELoss):
    """A loss that communicates, although that does not change its value."""

    def forward(self, outputs, targets):
        if dist.is_initialized() and dist.get_world_size() > 1:
            dist.all_reduce(torch.ones(1))
        return super().forward(outputs, targets)


def choose_problem(loss):
    parts = {"model": f"{__name__}.make_model", "dataset": f"{__name__}.make_dataset", "loss": loss}
    own = [f"++problem.{key}={{_target_:{path}}}" for key, path in parts.items()]
    return ["problem=custom", "algorithm=all_reduce", "algorithm.batch_size=8", *own]


@pytest.mark.slow(all_cases=True, except_for=["communicating loss"])
@pytest.mark.parametrize(
    ("overrides", "groups"),
    [
        pytest.param(choose_problem("torch.nn.MSELoss"), [[0, 1]], id="own model"),
        pytest.param(choose_problem(f"{__name__}.CountingLoss"), [[0], [1]], id="communicating loss"),
        pytest.param([*RUN, "loader.num_workers=1"], [[0], [1]], id="loaders"),
    ],
)
def test_steps_share_workers_only_if_one_worker_can_take_them_alone(overrides, groups):
    assert timing._group_timers(make_timers(*overrides, *CORES)) == groups


KERNEL = ["algorithm=hogwild", "problem=logistic_regression", "problem.synthetic_samples=4000"]


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("overrides", [RUN, KERNEL, choose_problem("torch.nn.MSELoss")], ids=["torch", "kernel", "own"])
def test_real_cores_time_all_steps_with_one_start_of_workers(overrides, monkeypatch):
    monkeypatch.setattr(timing, "ROUND_S", 0.05)
    timers = make_timers(*overrides, "hardware=sim_cpu", "hardware.num_workers=2")
    assert timing._group_timers(timers) == [[0, 1]]
    assert [step.step_s > 0 for step in time_rounds(timers, [[0, 1]])] == [True, True]
