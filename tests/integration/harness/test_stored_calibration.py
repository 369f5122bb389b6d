"""The stored calibration gets the parts that a command needs, and is checked before a command uses it."""

import json
import os
import shutil
import time
from dataclasses import fields
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from commands import CALIBRATION
from composed import options, setup, unchecked
from omegaconf import OmegaConf
from quick_calibration import measure_here, measure_quickly, needs_two_cores
from rich.console import Console

from hardware.simulated.costs import phases
from hardware.simulated.costs.compute import Roofline
from harness.calibration import drift, everything, files, on_demand, parts, storing, twins
from harness.calibration import in_use as calibrating
from harness.calibration.constant import Constant
from harness.compare.labels import differing, settings
from harness.environment.system import allowed_cpus
from harness.errors import UserError
from harness.records import stored_calibration
from harness.records.record import Record
from harness.runner.program.making import make_program
from harness.runner.run import run_config
from harness.settings.composing import composed
from harness.settings.invocation import Invocation, restored
from harness.terminal.progress import Progress

DIGITS = ["hardware=sim_here", "problem=digits_mlp", "hardware.num_workers=2"]
ALL_REDUCE = [*DIGITS, "algorithm=all_reduce"]
TIMES = {drift.STEP: 5e-4, drift.KERNEL: 2e-3, drift.LINE: 5e-8}


@pytest.fixture
def cache(tmp_path, monkeypatch):
    """Return the file of the stored calibration, which does not exist yet, and name no other one."""
    file = tmp_path / "cache" / "stored.yaml"
    monkeypatch.setattr(stored_calibration, "_name", lambda cpus: file)
    monkeypatch.setattr(stored_calibration, "VARIABLE", "TWINCLOCK_TEST_CALIBRATION")
    monkeypatch.setenv(calibrating.CHECKED, "")
    return file


@pytest.fixture
def machine(cache, monkeypatch):
    """Return a machine that is measured in no time, with its probes' times and a log of measurements and checks."""
    found = SimpleNamespace(times=dict(TIMES), is_busy=False, measured=[], checked=[], transport="gloo")

    def measure(lacking, earlier, progress):
        found.measured.append({*lacking})
        constants = earlier.constants if earlier.parts else files.read_stored(Path(CALIBRATION)).constants
        if parts.SHARED in lacking:
            gloo = [each for each in constants if each.name.startswith(("network.", "protocol."))]
            constants = [
                *constants,
                *(Constant(f"shared_memory.{each.name}", each.value / 10, "made up") for each in gloo),
            ]
        storing.store_calibration(files.Stored(constants, earlier.parts | lacking, found.times, found.is_busy))

    def check(topology, names):
        found.checked.append(names)
        times = {name: found.times[name] for name in names}
        return SimpleNamespace(sample_for=lambda seconds: None, times=times, are_disturbed=found.is_busy)

    monkeypatch.setattr(everything, "calibrate_parts", measure)
    monkeypatch.setattr(drift, "Probes", check)
    monkeypatch.setattr(stored_calibration, "find_default_transport", lambda: found.transport)
    return found


def begin_later_command(file):
    os.environ[calibrating.CHECKED] = ""
    os.utime(file, (0, time.time() - 2 * on_demand.FRESH_S))


def test_a_command_measures_what_it_needs_and_a_later_one_adds_what_it_lacks(machine):
    for algorithm in ("all_reduce", "gossip", "fsdp", "hogwild", "all_reduce"):
        unchecked(*DIGITS, f"algorithm={algorithm}")
    unchecked(*ALL_REDUCE, "hardware.num_workers=4")
    first = {parts.CORES, parts.STEPS, parts.MESSAGES}
    assert machine.measured == [first, {parts.FSDP}, {parts.CACHES}, {parts.CREWS}] and machine.checked == []


def test_native_kernels_need_neither_operators_nor_messages(machine):
    unchecked("hardware=sim_here", "algorithm=hogwild", "hardware.num_workers=2")
    unchecked("hardware=sim_here", "algorithm=hogwild", "hardware.num_workers=2", "algorithm.locking=global_mutex")
    assert machine.measured == [{parts.CORES, parts.KERNELS, parts.CACHES, parts.SHARING}, {parts.MUTEXES}]


def test_a_mistake_in_the_settings_is_reported_before_anything_is_measured(machine):
    with pytest.raises(UserError, match=r"algorithm\.batch_size"):
        unchecked(*ALL_REDUCE, "algorithm.batch_size=-1")
    assert machine.measured == []


def test_a_slower_machine_gets_rescaled_constants_once_for_a_command(machine, cache, capsys):
    before = unchecked(*ALL_REDUCE).hardware
    begin_later_command(cache)
    machine.times[drift.STEP] *= 1.5
    after, again = (unchecked(*ALL_REDUCE).hardware for _ in range(2))
    assert machine.checked == [[drift.STEP]] and len(machine.measured) == 1 and again == after
    assert capsys.readouterr().out.count("rescaled: torch's steps +23%") == 1
    longer = [
        after.compute.operator_overhead_s / before.compute.operator_overhead_s,
        after.compute.operator_launch_s["addmm"] / before.compute.operator_launch_s["addmm"],
        before.compute.flops_per_s["float32"] / after.compute.flops_per_s["float32"],
        after.network.latency_s / before.network.latency_s,
        before.network.bandwidth_bytes_per_s / after.network.bandwidth_bytes_per_s,
    ]
    assert longer == pytest.approx([1.228] * 5, rel=2e-3)  # the file has four digits
    assert (after.memory, after.compute.nonzero_s) == (before.memory, before.compute.nonzero_s)
    assert after.compute.operator_efficiency == before.compute.operator_efficiency
    assert "# s from worker to worker; made up\n" in cache.read_text()


def test_kernels_and_cache_lines_are_rescaled_by_their_own_probes(machine, cache):
    hogwild = ["hardware=sim_here", "algorithm=hogwild", "hardware.num_workers=2"]
    before = unchecked(*hogwild).hardware
    begin_later_command(cache)
    machine.times |= {drift.KERNEL: TIMES[drift.KERNEL] / 1.5, drift.LINE: 3 * TIMES[drift.LINE]}
    after = unchecked(*hogwild).hardware
    assert before.compute.nonzero_s / after.compute.nonzero_s == pytest.approx(1.228, rel=2e-3)
    assert after.memory.same_socket_s / before.memory.same_socket_s == pytest.approx(2.456, rel=2e-3)
    assert after.network == before.network and len(machine.measured) == 1


def test_a_lasting_change_of_speed_arrives_over_a_few_commands(machine, cache):
    before_s = unchecked(*ALL_REDUCE).hardware.network.latency_s
    machine.times[drift.STEP] *= 1.5
    for _ in range(4):
        begin_later_command(cache)
        after_s = unchecked(*ALL_REDUCE).hardware.network.latency_s
    assert after_s / before_s == pytest.approx(1.5, rel=drift.NOISE)


def test_a_change_within_the_noise_changes_nothing(machine, cache, capsys):
    unchecked(*ALL_REDUCE)
    before = cache.read_text()
    begin_later_command(cache)
    machine.times[drift.STEP] *= 1.05
    unchecked(*ALL_REDUCE)
    assert len(machine.checked) == 1 and cache.read_text() == before and "rescaled" not in capsys.readouterr().out


@pytest.mark.parametrize(("was_busy", "factor", "reason"), [(False, 3, "changed too much"), (True, 1, "disturbed it")])
def test_a_useless_calibration_is_measured_again_once_the_machine_is_idle(
    was_busy, factor, reason, machine, cache, capsys
):
    machine.is_busy = was_busy
    unchecked(*ALL_REDUCE)
    for is_busy, measurements in ((True, 1), (False, 2)):
        machine.is_busy = is_busy
        machine.times[drift.STEP] *= factor
        begin_later_command(cache)
        unchecked(*ALL_REDUCE)
        assert len(machine.measured) == measurements
    assert machine.measured[0] == machine.measured[1] and reason in capsys.readouterr().out


def test_a_named_calibration_is_never_checked_or_completed(machine, cache, tmp_path):
    unchecked(*ALL_REDUCE)
    named = Path(shutil.copy(cache, tmp_path / "lab.yaml"))
    begin_later_command(named)
    with stored_calibration.at(named):
        unchecked(*ALL_REDUCE)
        with pytest.raises(UserError, match=r"lab\.yaml lacks parts that this run needs \(FSDP\)"):
            unchecked(*DIGITS, "algorithm=fsdp")
    assert machine.checked == [] and len(machine.measured) == 1 and named.read_text() == cache.read_text()


def test_a_stored_calibration_of_an_earlier_version_is_used_as_it_is(machine, cache, capsys):
    cache.parent.mkdir()
    shutil.copy(CALIBRATION, cache)
    begin_later_command(cache)
    assert unchecked(*DIGITS, "algorithm=fsdp").hardware.network.latency_s == 1.5e-5
    assert machine.measured == machine.checked == [] and "cannot be checked" in capsys.readouterr().out


def test_a_sweep_measures_once_and_keeps_its_calibration_when_it_is_resumed(machine, cache, tmp_path):
    with calibrating.share_calibration(tmp_path) as calibrate:
        for algorithm in ("all_reduce", "fsdp"):
            unchecked(*DIGITS, f"algorithm={algorithm}")
        calibrate()
        first = unchecked(*ALL_REDUCE)
    assert machine.measured == [{parts.CORES, parts.STEPS, parts.MESSAGES, parts.FSDP}]
    begin_later_command(cache)
    machine.times[drift.STEP] *= 1.5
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
    begin_later_command(cache)
    machine.times[drift.STEP] *= 1.5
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
    begin_later_command(cache)
    machine.times[drift.STEP] *= 1.5
    again = run_job()
    assert again["id"] != first["id"] and again["calibration"] == first["calibration"]
    assert settings(again, "hardware") == settings(first, "hardware")


def test_a_calibration_of_gloo_gets_shared_memory_added_and_its_runs_keep_gloo(machine, cache, tmp_path):
    first = run_in(tmp_path / "first", "budget.epochs=0.1")
    machine.transport = "shared_memory"
    resumed = run_in(tmp_path / "first", "budget.epochs=0.2", resumes=True)
    assert resumed["config"]["hardware"] == first["config"]["hardware"] and len(machine.measured) == 1
    for factor in (1, 1.228):
        shared = unchecked(*ALL_REDUCE, "hardware.num_workers=4").hardware
        gloo = unchecked(*ALL_REDUCE, "hardware.transport=gloo").hardware
        assert (shared.protocol.transport, gloo.protocol.transport) == ("shared_memory", "gloo")
        latencies_s = [shared.network.latency_s, gloo.network.latency_s]
        assert latencies_s == pytest.approx([factor * 1.5e-6, factor * 1.5e-5], rel=2e-3)
        begin_later_command(cache)
        machine.times[drift.STEP] *= 1.5
    assert machine.measured[1:] == [{parts.SHARED}]


@pytest.mark.parametrize(("value", "reason"), [("shared_memory", "no times of shared memory"), ("tcp", "must be auto")])
def test_a_transport_that_a_named_calibration_lacks_is_refused(value, reason):
    with pytest.raises(UserError, match=rf"hardware\.transport .*{reason}.*{value}"):
        unchecked(*ALL_REDUCE, f"hardware.transport={value}")


def test_the_probes_leave_the_process_as_it_was():
    def describe():
        return allowed_cpus(), torch.get_num_threads(), torch.get_rng_state().tolist()

    before = describe()
    probes = drift.Probes(twins.real(None).topology, [drift.STEP])
    probes.sample()
    assert probes.times[drift.STEP] > 0 and describe() == before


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
    monkeypatch.setattr(everything, "QUICK_ROUNDS", range(1, 2))
    unchecked("hardware=sim_here", "algorithm=hogwild", "hardware.num_workers=2")
    kernels = OmegaConf.load(cache)
    assert "phase_s" not in kernels.compute and {*kernels.measured.probes} == {*TIMES}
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
