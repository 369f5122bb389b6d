"""The stored calibration gets the parts that a command needs, and is replaced if it was disturbed."""

import json
import os
import shutil
import subprocess
import sys
from dataclasses import fields, replace
from pathlib import Path
from statistics import fmean
from types import SimpleNamespace

import pytest
from commands import CALIBRATION
from composed import options, setup, unchecked
from omegaconf import OmegaConf
from quick_calibration import measure_here, measure_quickly, needs_two_cores
from rich.console import Console

from hardware.simulated.costs import phases
from hardware.simulated.costs.compute import Roofline
from harness.calibration import everything, files, on_demand, other_programs, parts, storing, twins
from harness.calibration import in_use as calibrating
from harness.calibration.constant import MeasuredConstant
from harness.compare.reading.labels import differing
from harness.compare.reading.settings import settings
from harness.environment.system import allowed_cpus
from harness.errors import UserError
from harness.records import stored_calibration
from harness.records.record import Record
from harness.runner import run
from harness.runner.program.making import make_program
from harness.runner.run import run_config
from harness.settings.composing import composed
from harness.settings.invocation import Invocation, restored
from harness.terminal.progress import Progress

DIGITS = ["hardware=sim_here", "problem=digits_mlp", "hardware.num_workers=2"]
ALL_REDUCE = [*DIGITS, "algorithm=all_reduce"]


@pytest.fixture
def cache(tmp_path, monkeypatch):
    """Return the file of the stored calibration, which does not exist yet, and name no other one."""
    file = tmp_path / "cache" / "stored.yaml"
    monkeypatch.setattr(stored_calibration, "_name_file", lambda cpus: file)
    monkeypatch.setattr(stored_calibration, "VARIABLE", "TWINCLOCK_TEST_CALIBRATION")
    monkeypatch.setenv(calibrating.UPDATED, "")
    return file


@pytest.fixture
def machine(cache, monkeypatch):
    """Return a machine that is measured in no time, with a log of its measurements."""
    found = SimpleNamespace(is_busy=False, measured=[], transport="gloo")

    def measure(lacking, earlier, progress):
        found.measured.append({*lacking})
        constants = earlier.constants if earlier.parts else files.read_stored(Path(CALIBRATION)).constants
        if parts.SHARED in lacking:
            gloo = [each for each in constants if each.name.startswith(("network.", "protocol."))]
            constants = [
                *constants,
                *(MeasuredConstant(f"shared_memory.{each.name}", each.value / 10, "made up") for each in gloo),
            ]
        storing.store_calibration(files.Stored(constants, earlier.parts | lacking, found.is_busy))

    layout = dict(zip(stored_calibration.LAYOUT, (1, 4, 4), strict=True))
    monkeypatch.setattr(stored_calibration, "read_layout", lambda: layout)
    monkeypatch.setattr(on_demand, "calibrate_parts", measure)
    monkeypatch.setattr(other_programs, "measure_lost_frac", lambda machine: 0.5 * found.is_busy)
    monkeypatch.setattr(run, "add_own_steps", lambda setup, progress: setup)
    monkeypatch.setattr(stored_calibration, "find_default_transport", lambda: found.transport)
    return found


def begin_later_command():
    os.environ[calibrating.UPDATED] = ""


def calibrate_again(file):
    """Replace the stored calibration by one with another latency."""
    stored = files.read_stored(file)
    constants = [replace(each, value=1.5 * each.value) if "latency" in each.name else each for each in stored.constants]
    storing.store_calibration(replace(stored, constants=constants))


def test_a_command_measures_what_it_needs_and_a_later_one_adds_what_it_lacks(machine):
    for algorithm in ("all_reduce", "gossip", "fsdp", "hogwild", "all_reduce"):
        unchecked(*DIGITS, f"algorithm={algorithm}")
    unchecked(*ALL_REDUCE, "hardware.num_workers=4")
    first = {parts.CORES, parts.STEPS, parts.MESSAGES}
    assert machine.measured == [first, {parts.FSDP}, {parts.CACHES}, {parts.CREWS}]


def test_native_kernels_need_neither_operators_nor_messages(machine):
    unchecked("hardware=sim_here", "algorithm=hogwild", "hardware.num_workers=2")
    unchecked("hardware=sim_here", "algorithm=hogwild", "hardware.num_workers=2", "algorithm.locking=global_mutex")
    assert machine.measured == [{parts.CORES, parts.KERNELS, parts.CACHES, parts.SHARING}, {parts.MUTEXES}]


def test_a_mistake_in_the_settings_is_reported_before_anything_is_measured(machine):
    with pytest.raises(UserError, match=r"algorithm\.batch_size"):
        unchecked(*ALL_REDUCE, "algorithm.batch_size=-1")
    assert machine.measured == []


def test_a_disturbed_calibration_is_marked_in_every_run_and_replaced_once_the_machine_is_idle(machine, capsys):
    machine.is_busy = True
    for _ in range(2):
        assert "disturbed the calibration" in calibrating.warn_about_calibration(unchecked(*ALL_REDUCE).calibration)
        begin_later_command()
    assert len(machine.measured) == 1
    machine.is_busy = False
    assert calibrating.warn_about_calibration(unchecked(*ALL_REDUCE).calibration) == ""
    assert machine.measured[1:] == machine.measured[:1] and "measured again" in capsys.readouterr().out


def test_a_calibration_with_the_probes_of_an_earlier_version_gets_further_parts(machine, cache):
    before = unchecked(*ALL_REDUCE).hardware
    cache.write_text(cache.read_text().replace("  was_disturbed", "  probes: {step_s: 5.000e-04}\n  was_disturbed"))
    assert unchecked(*DIGITS, "algorithm=fsdp").hardware == before and machine.measured[1:] == [{parts.FSDP}]


def test_a_named_calibration_is_never_completed(machine, cache, tmp_path):
    unchecked(*ALL_REDUCE)
    named = Path(shutil.copy(cache, tmp_path / "lab.yaml"))
    with stored_calibration.at(named):
        unchecked(*ALL_REDUCE)
        with pytest.raises(UserError, match=r"lab\.yaml lacks parts that this run needs \(FSDP\)"):
            unchecked(*DIGITS, "algorithm=fsdp")
    assert len(machine.measured) == 1 and named.read_text() == cache.read_text()


def test_a_stored_calibration_of_an_earlier_version_is_used_as_it_is(machine, cache):
    cache.parent.mkdir()
    shutil.copy(CALIBRATION, cache)
    assert unchecked(*DIGITS, "algorithm=fsdp").hardware.network.latency_s == 1.5e-5
    assert machine.measured == []


def test_a_sweep_measures_once_and_keeps_its_calibration_when_it_is_resumed(machine, cache, tmp_path):
    with calibrating.share_calibration(tmp_path) as calibrate:
        for algorithm in ("all_reduce", "fsdp"):
            unchecked(*DIGITS, f"algorithm={algorithm}")
        calibrate()
        first = unchecked(*ALL_REDUCE)
    assert machine.measured == [{parts.CORES, parts.STEPS, parts.MESSAGES, parts.FSDP}]
    calibrate_again(cache)
    other = unchecked(*ALL_REDUCE)
    with calibrating.share_calibration(tmp_path) as calibrate:
        calibrate()
        resumed = unchecked(*ALL_REDUCE)
    assert resumed.hardware == first.hardware != other.hardware
    assert resumed.calibration["id"] == first.calibration["id"] != other.calibration["id"]


def run_in(directory, *overrides, resumes=False):
    """Return the manifest after a short run with checkpoints."""
    given = [*ALL_REDUCE, "baseline=none", "tracking=files", "budget.observations=2", f"runs_dir={directory.parent}"]
    with restored():
        config = composed([*given, "checkpoint.every_s=1000", "checkpoint.keep=1", *overrides], as_hydra=True)
        Invocation.current().move_to(directory)
        run_config(OmegaConf.masked_copy(config, [key for key in config if key != "hydra"]), resumes=resumes)
    return json.loads((directory / "manifest.json").read_text())


def test_a_resumed_run_keeps_its_constants_and_a_label_tells_it_from_a_later_run(machine, cache, tmp_path):
    first = run_in(tmp_path / "first", "budget.epochs=0.1")
    calibrate_again(cache)
    later = run_in(tmp_path / "later", "budget.epochs=0.1", "hardware.network.latency_s=0.001")
    resumed = run_in(tmp_path / "first", "budget.epochs=0.2", resumes=True)
    assert resumed["config"]["budget"]["epochs"] == 0.2 and resumed["config"]["hardware"] == first["config"]["hardware"]
    ids = [f"calibration={each['calibration']['id']}" for each in (first, later)]
    labels = differing([settings(each, "hardware") for each in (resumed, later)])
    assert labels == [ids[0], f"latency_s=0.001,{ids[1]}"]


def test_a_job_that_starts_again_in_a_resumed_sweep_keeps_its_calibration(machine, cache, tmp_path):
    def run_job():
        given = [*ALL_REDUCE, "baseline=none", "tracking=files", "budget.steps=2", f"runs_dir={tmp_path}"]
        with restored():
            config = composed([*given, "hydra.mode=MULTIRUN"], as_hydra=True)
            Invocation.current().move_to(tmp_path / "job")
            run_config(OmegaConf.masked_copy(config, [key for key in config if key != "hydra"]))
        return Record(tmp_path / "job").manifest()

    first = run_job()
    Record(tmp_path / "job").finish({}, "interrupted")
    calibrate_again(cache)
    again = run_job()
    assert again["id"] != first["id"] and again["calibration"] == first["calibration"]
    assert settings(again, "hardware") == settings(first, "hardware")


def test_a_calibration_of_gloo_gets_shared_memory_added_and_its_runs_keep_gloo(machine, cache, tmp_path):
    first = run_in(tmp_path / "first", "budget.epochs=0.1")
    machine.transport = "shared_memory"
    resumed = run_in(tmp_path / "first", "budget.epochs=0.2", resumes=True)
    assert resumed["config"]["hardware"] == first["config"]["hardware"] and len(machine.measured) == 1
    shared = unchecked(*ALL_REDUCE, "hardware.num_workers=4").hardware
    gloo = unchecked(*ALL_REDUCE, "hardware.transport=gloo").hardware
    assert (shared.protocol.transport, gloo.protocol.transport) == ("shared_memory", "gloo")
    assert [shared.network.latency_s, gloo.network.latency_s] == pytest.approx([1.5e-6, 1.5e-5], rel=2e-3)
    assert machine.measured[1:] == [{parts.SHARED}]


@pytest.mark.parametrize(("value", "reason"), [("shared_memory", "no times of shared memory"), ("tcp", "must be auto")])
def test_a_transport_that_a_named_calibration_lacks_is_refused(value, reason):
    with pytest.raises(UserError, match=rf"hardware\.transport .*{reason}.*{value}"):
        unchecked(*ALL_REDUCE, f"hardware.transport={value}")


@pytest.mark.skipif(not hasattr(os, "sched_setaffinity"), reason="needs Linux")
def test_a_busy_process_is_noticed_on_whichever_core_it_runs():
    before = allowed_cpus()
    machine = twins.real(None)
    spin = [sys.executable, "-c", "print(flush=True)\nwhile True: pass"]
    with subprocess.Popen(spin, stdout=subprocess.PIPE) as busy:
        try:
            busy.stdout.readline()
            os.sched_setaffinity(busy.pid, {seat.cpus[0] for seat in machine.topology.seats(min(2, len(before)))})
            lost_frac = fmean(other_programs.measure_lost_frac(machine) for _ in range(4))
        finally:
            busy.kill()
    assert lost_frac >= other_programs.DISTURBED and allowed_cpus() == before


def test_a_place_that_cannot_hold_the_calibration_is_refused_with_a_fix(cache, tmp_path):
    cache.parent.write_text("a file in place of the folder")
    with pytest.raises(UserError, match="set XDG_CACHE_HOME to a writable folder"):
        unchecked(*ALL_REDUCE)
    with stored_calibration.at(tmp_path), pytest.raises(UserError, match="is a folder: name a file"):
        unchecked(*ALL_REDUCE)


def test_a_users_algorithm_needs_every_part():
    own = setup(*ALL_REDUCE)
    mine = type("Mine", (type(own.algorithm),), {"__module__": __name__})
    algorithm = mine(**{each.name: getattr(own.algorithm, each.name) for each in fields(own.algorithm)})
    assert parts.find_needed_parts(algorithm, own.problem, own.hardware, 2) == {*parts.WITH_GLOO}


@pytest.mark.slow
def test_every_algorithm_needs_the_parts_of_the_phases_that_it_is_charged_for(monkeypatch):
    of_kind = {"fsdp": parts.FSDP, "ddp": parts.DDP, "optimizer_step": parts.STEPS, None: parts.CORES}
    labels, missing = set(), {}
    monkeypatch.setattr(Roofline, "labelled_s", lambda compute, label: labels.add(label) or 0.0)
    for algorithm in sorted({*options("algorithm")} - {"coordinate_descent", "dual_coordinate_descent", "primitives"}):
        case = setup(*DIGITS, f"algorithm={algorithm}", "budget.epochs=0.1")
        labels.clear()
        assert case.machine.execute(make_program(case), lambda samples: None).failure is None
        charged = {of_kind.get(phases.kind(label), parts.PIPELINES) for label in labels}
        missing[algorithm] = charged - parts.find_needed_parts(case.algorithm, case.problem, case.hardware, 2)
    assert {name: each for name, each in missing.items() if each} == {}


@pytest.mark.slow
@needs_two_cores
def test_parts_that_are_really_measured_one_after_the_other_make_a_whole_calibration(cache, monkeypatch):
    measure_quickly(monkeypatch)
    measure_here(monkeypatch)
    monkeypatch.setattr(everything, "QUICK_ROUNDS", 1)
    unchecked("hardware=sim_here", "algorithm=hogwild", "hardware.num_workers=2")
    kernels = OmegaConf.load(cache)
    assert "phase_s" not in kernels.compute
    unchecked(*DIGITS, "algorithm=fsdp")
    later = OmegaConf.load(cache)
    assert "phase_s" in later.compute and later.memory == kernels.memory
    assert later.compute.nonzero_s == kernels.compute.nonzero_s
    for algorithm in ("ddp", "pipeline", "ad_psgd"):
        unchecked(*DIGITS, f"algorithm={algorithm}")
    unchecked(*ALL_REDUCE, "hardware.transport=gloo")
    assumed = {each.name for each in files.read_stored(cache).constants if each.how == on_demand.ASSUMED}
    assert assumed == {"wake_s", "sleep_s", "doze_s", "futex_s", "siblings_throughput"}


def test_a_calibration_that_is_cut_off_anywhere_is_not_usable(cache):
    calibrating.open_calibration(Progress(Console(quiet=True)))
    whole = cache.read_bytes()
    for size in (*range(0, len(whole) - 100, 97), whole.index(b"measured:"), whole.index(b"  was_disturbed")):
        cache.write_bytes(whole[:size])
        os.utime(cache, ns=(size, size))  # the text is read again if its time has changed
        assert not stored_calibration.is_usable(), size


@pytest.mark.parametrize("content", [b"", b"\0" * 100, b"memory:\n  sockets: [1"], ids=["empty", "zeros", "cut off"])
def test_a_damaged_calibration_is_kept_aside_and_begun_again(cache, content):
    cache.parent.mkdir()
    cache.write_bytes(content)
    calibrating.open_calibration(Progress(Console(quiet=True)))
    assert cache.with_suffix(".damaged").read_bytes() == content
    assert stored_calibration.is_usable() and not files.read_stored(cache).parts
