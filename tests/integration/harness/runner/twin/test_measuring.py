"""A twin of this machine times the run's own step, and its record keeps what it has measured."""

import math
import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest
from commands import CALIBRATION
from composed import setup
from omegaconf import OmegaConf
from rich.console import Console

from harness.compare.reading.runs import read_runs
from harness.compare.text import table
from harness.errors import WorkerFailed
from harness.records import stored_calibration
from harness.records.own_steps import share_steps
from harness.records.record import Record
from harness.runner.baselines.setups import make_baseline
from harness.runner.run import run_config
from harness.runner.twin import timing
from harness.runner.twin.measuring import add_own_steps, recall_own_steps
from harness.settings.composing import composed
from harness.settings.invocation import Invocation, restored
from harness.terminal.progress import Progress

TWIN = ["hardware=sim_here", "problem=digits_mlp", "algorithm=all_reduce", "hardware.num_workers=2", "baseline=auto"]
SHORT = ["tracking=files", "budget.observations=2", "budget.epochs=0.2", "algorithm.batch_size=32"]
QUIET = Progress(Console(quiet=True))


@pytest.fixture
def stored(tmp_path, monkeypatch):
    """Make the tests' calibration the stored one, since a twin with a named one times nothing."""
    file = shutil.copy(CALIBRATION, tmp_path / "stored.yaml")
    monkeypatch.setattr(stored_calibration, "_name_file", lambda cpus: file)
    monkeypatch.setattr(stored_calibration, "VARIABLE", "TWINCLOCK_TEST_CALIBRATION")


@pytest.fixture
def cores(stored, monkeypatch):
    """Return cores on which a sample takes `sample_s`, a quarter longer beside another core, with a log of timings."""
    found = SimpleNamespace(sample_s=1e-4, loading_s=1e-4, lost_frac=0.0, timed=[])

    def time_step(timer):
        found.timed.append((timer.num_workers, timer.algorithm.batch_size))
        computing_s = found.sample_s * timer.algorithm.batch_size * (1.25 if timer.num_workers > 1 else 1)
        return timing.StepTime(found.loading_s, computing_s, found.lost_frac)

    monkeypatch.setattr(timing, "_time_slices", lambda timers: [*map(time_step, timers)])
    monkeypatch.setattr(timing, "ROUNDS", 1)
    monkeypatch.setattr("harness.runner.setup.count_usable_cores", lambda rounding: 2)
    return found


def run_in(directory, *overrides, resumes=False):
    with restored():
        config = composed([*TWIN, *SHORT, "baseline=none", f"runs_dir={directory.parent}", *overrides], as_hydra=True)
        Invocation.current().move_to(directory)
        return run_config(OmegaConf.masked_copy(config, [key for key in config if key != "hydra"]), resumes=resumes)


def test_a_run_and_its_baseline_each_get_the_time_of_their_own_step(cores, tmp_path):
    cores.loading_s = 2e-3
    summary = run_in(tmp_path / "run", "baseline=auto", "budget.epochs=0.5")
    assert cores.timed == [(1, 32), (2, 32)]
    assert summary["measured/step_s"] == pytest.approx(6e-3) and summary["measured/cores"] == 2
    step_s = summary["time/run_s"] / (summary["progress/sample"] / 64)
    assert 6e-3 < step_s < 1.25 * 6e-3  # the rest is the all-reduce, and a last step with a smaller batch
    (baseline,) = [
        each.summary() for each in map(Record, tmp_path.glob("baselines/*")) if "sgd" in each.manifest()["name"]
    ]
    assert baseline["perf/samples_per_s"] == pytest.approx(32 / 5.2e-3, rel=0.05)


@pytest.mark.slow(all_cases=True, except_for=["sim_ethernet"])
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_a_twin_takes_no_baseline_from_another_machine(hardware, cores, tmp_path):
    common = ["budget.steps=12", "budget.epochs=null", "target.loss=2.25", "problem.hidden_sizes=[16]"]
    other = run_in(tmp_path / "other", *common, "baseline=auto", f"hardware={hardware}")
    shared = run_in(tmp_path / "shared", *common, "baseline=auto")
    trained = run_in(tmp_path / "trained", *common, "baseline=fresh")
    assert shared["speedup/time_to_target"] == trained["speedup/time_to_target"] != other["speedup/time_to_target"]


@pytest.mark.slow
def test_a_resumed_and_a_replayed_run_take_their_steps_from_the_record(cores, tmp_path):
    server = ["algorithm=parameter_server", "checkpoint.every_s=1000", "checkpoint.keep=1"]
    first = run_in(tmp_path / "first", *server)
    plain = run_in(tmp_path / "plain", server[0])
    cores.sample_s *= 3
    cores.timed.clear()
    resumed = run_in(tmp_path / "first", *server, "budget.epochs=0.3", resumes=True)
    replayed = run_in(tmp_path / "replayed", server[0], f"replay={tmp_path / 'plain'}")
    assert cores.timed == [] and resumed["progress/sample"] > first["progress/sample"]
    assert resumed["measured/compute_factor"] == first["measured/compute_factor"]
    assert replayed["measured/compute_factor"] == plain["measured/compute_factor"]


def test_the_jobs_of_a_command_time_each_step_once_at_one_speed_of_the_machine(cores, tmp_path):
    cores.loading_s = 0.0
    with share_steps(tmp_path):
        first = add_own_steps(setup(*TWIN, "algorithm.batch_size=16"), QUIET)
        cores.sample_s *= 2
        gossip = add_own_steps(setup(*TWIN, "algorithm=gossip", "algorithm.batch_size=16", "seed=1"), QUIET)
        assert cores.timed == [(1, 16), (2, 16)] and gossip.own_step == first.own_step
        larger = add_own_steps(setup(*TWIN, "algorithm.batch_size=64"), QUIET)
        trial = recall_own_steps(setup(*TWIN, "algorithm.batch_size=128"))
    assert larger.own_step.step_s == pytest.approx(4 * first.own_step.step_s)
    assert make_baseline(larger).own_step.step_s == pytest.approx(64e-4) and trial.own_step == larger.own_step


@pytest.mark.parametrize(
    "other", ["hardware/compute=fixed", "hardware.compute.memory_bytes_per_s=1e12", "hardware=sim_cpu", "named"]
)
def test_only_a_twin_with_this_machines_own_cores_times_its_step(other, cores, monkeypatch):
    if other == "named":
        monkeypatch.setenv(stored_calibration.VARIABLE, CALIBRATION)
    given = [] if other == "named" else [other]
    assert add_own_steps(setup(*TWIN, *given), QUIET).own_step is None and cores.timed == []


def test_a_disturbed_timing_and_a_failed_one_get_a_warning(cores, tmp_path, monkeypatch):
    def fail(timers):
        raise WorkerFailed("worker 0 has died")

    cores.lost_frac = 0.5
    assert "disturbed the timing" in run_in(tmp_path / "disturbed")["measured/warning"]
    monkeypatch.setattr(timing, "_time_slices", fail)
    summary = run_in(tmp_path / "failed")
    assert "only the operators' prices: worker 0 has died" in summary["measured/warning"]
    assert "measured/step_s" not in summary


def plant_rounds(monkeypatch, *rounds_ms):
    """Let the rounds of a measurement take these times, and return the list of those that are still to come."""
    planted_ms = [*rounds_ms]
    monkeypatch.setattr(timing, "_time_slices", lambda timers: [timing.StepTime(0.0, planted_ms.pop(0) / 1e3)])
    monkeypatch.setattr(timing, "ENOUGH_S", math.inf)
    return planted_ms


@pytest.mark.parametrize(
    ("rounds_ms", "step_ms", "has_doubt"),
    [
        pytest.param([6, 6.3, 5.8, 6.6, 5.5], 6, False, id="quiet"),
        pytest.param([13.4, 13.4, 12.9, 5.7, 6.8, *[6] * 5], 6, False, id="settled"),
        pytest.param([13.4, 13.4, 12.9, 5.7, 6.8] * 3, 12.9, True, id="unsettled"),
    ],
)
def test_rounds_are_repeated_only_while_they_disagree(rounds_ms, step_ms, has_doubt, cores, monkeypatch):
    monkeypatch.setattr(timing, "ROUNDS", 5)
    left_ms = plant_rounds(monkeypatch, *rounds_ms)
    step = add_own_steps(setup(*TWIN, "baseline=none"), QUIET).own_step
    assert left_ms == [] and step.step_s == pytest.approx(step_ms / 1e3) and bool(step.doubt) == has_doubt


def test_a_machine_that_has_become_slower_is_doubted_by_two_commands(cores, tmp_path):
    twin = setup(*TWIN, *SHORT, "baseline=none")
    add_own_steps(twin, QUIET)
    cores.sample_s *= 2
    warning = run_in(tmp_path / "slower")["measured/warning"]
    assert "doubts" in warning and "8.1 ms now, but 4.1 ms in an earlier command" in warning
    assert add_own_steps(twin, QUIET).own_step.doubt and len(cores.timed) == 1 + 3 + 3
    assert not add_own_steps(twin, QUIET).own_step.doubt and len(cores.timed) == 1 + 3 + 3 + 1


def test_a_disturbed_time_and_that_of_another_step_are_no_earlier_times(cores):
    twin = setup(*TWIN, *SHORT, "baseline=none")
    add_own_steps(setup(*TWIN, "baseline=none", "algorithm.batch_size=4"), QUIET)
    cores.lost_frac = 0.5
    add_own_steps(twin, QUIET)
    cores.lost_frac = 0.0
    cores.sample_s /= 2
    assert not add_own_steps(twin, QUIET).own_step.doubt and len(cores.timed) == 3


@pytest.mark.slow
def test_a_twin_with_one_worker_is_a_measurement_and_counts_in_no_error(stored, tmp_path, monkeypatch):
    monkeypatch.setattr(timing, "ROUNDS", 1)
    monkeypatch.setattr(timing, "ROUND_S", 0.05)
    monkeypatch.setattr("harness.runner.evaluation.measurements.DISTURBED", 2.0)
    monkeypatch.setattr("harness.runner.twin.rounds.FAR", math.inf)
    summary = run_in(tmp_path / "twin", "hardware.num_workers=1")
    run_in(tmp_path / "real", "hardware.num_workers=1", "hardware=cpu")
    assert "a measurement" in summary["sim/accuracy"] and summary["measured/step_s"] > 0
    console = Console(record=True, width=300, quiet=False)
    table.show(*read_runs([tmp_path / "twin", tmp_path / "real"]), console)
    text = console.export_text()
    assert "counts in no error" in text and "predicted with" not in text


@pytest.mark.slow
def test_a_native_kernel_gets_the_factor_that_reproduces_its_real_time(stored, monkeypatch):
    monkeypatch.setattr(timing, "ROUNDS", 1)
    monkeypatch.setattr(timing, "ROUND_S", 0.05)
    monkeypatch.setattr(timing, "KERNEL_SAMPLES", 2000)
    monkeypatch.setattr(timing, "MOST_MEASUREMENTS", 1)
    hogwild = ["algorithm=hogwild", "problem=logistic_regression", "problem.synthetic_samples=4000", "baseline=none"]
    twin = add_own_steps(setup(*TWIN, *hogwild), QUIET)
    timer = timing.make_timer(twin)
    scaled = replace(timer, hardware=twin.own_step.scale_hardware(timer.hardware))
    assert timing._price_step(scaled).step_s == pytest.approx(twin.own_step.step_s, rel=0.01)
    assert twin.machine.compute.nonzero_s == scaled.hardware.compute.nonzero_s
