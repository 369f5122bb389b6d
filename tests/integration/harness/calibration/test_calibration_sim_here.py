"""`hardware=sim_here` reads the calibration of this machine, which is made at first use."""

import os
import re
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from commands import command
from composed import setup
from omegaconf import OmegaConf
from quick_calibration import measure_here, measure_quickly_apart, needs_two_cores

from hardware.real.cores.topology import Core, Topology
from harness.calibration import everything, exchange_kinds, files, loops, twins
from harness.calibration.constant import MeasuredConstant
from harness.commands.calibrate import main
from harness.errors import UserError
from harness.records import stored_calibration
from harness.runner.program.making import make_program
from harness.settings.resolvers import calibrated
from harness.terminal.commands import typed

STORED = Path(os.environ[stored_calibration.VARIABLE])
HERE = ["hardware=sim_here", "algorithm=all_reduce", "problem=digits_mlp"]


def constants(node, prefix=""):
    for key, value in node.items():
        if isinstance(value, dict):
            yield from constants(value, f"{prefix}{key}.")
        else:
            yield MeasuredConstant(re.sub(r"^(memory|compute|machine)\.", "", f"{prefix}{key}"), value, "stored")


@pytest.fixture
def uncalibrated(tmp_path, monkeypatch):
    """Where the calibration will be, of a machine that is measured in no time; and how often it has been."""
    file, measured = tmp_path / "cache" / "mine.yaml", []

    class Calibration:
        rounds = SimpleNamespace(times=range(everything.LEAST_ROUNDS), is_over=False)

        def write(self):
            measured.append(1)
            found = [*constants(OmegaConf.to_container(OmegaConf.load(STORED)))]
            files.write_all(stored_calibration.path(), "no machine", found)
            return found

    monkeypatch.setenv(stored_calibration.VARIABLE, str(file))
    monkeypatch.setattr(everything, "Calibration", lambda deadlines, chosen: Calibration())
    monkeypatch.setattr(everything, "MEASURING_S", 0.0)
    return file, measured


def test_the_first_run_calibrates_and_the_next_one_does_not(uncalibrated, capsys):
    file, measured = uncalibrated
    first, second = setup(*HERE).hardware, setup(*HERE).hardware
    assert measured == [1] and first == second
    assert capsys.readouterr().out.count("calibrates this machine first") == 1
    assert [path.name for path in file.parent.iterdir() if path.suffix == ".yaml"] == [file.name]
    assert OmegaConf.load(file) == OmegaConf.load(STORED)


@pytest.mark.slow
def test_other_hardware_needs_no_calibration(uncalibrated):
    assert setup("hardware=sim_cpu", *HERE[1:]).hardware.memory is not None
    with pytest.raises(UserError, match="use hardware=cpu") as refused:
        setup("algorithm=hogwild", "hardware=sim_ethernet")  # which tries all others
    assert "sim_here" not in str(refused.value) and uncalibrated[1] == []


def test_settings_without_a_calibration_say_how_to_make_one(uncalibrated):
    with pytest.raises(UserError, match=f"`{typed('calibrate')}`"):
        calibrated("compute.nonzero_s")


def test_a_constant_that_a_file_lacks_is_named():
    with pytest.raises(UserError, match=r"calibration\.yaml.*compute\.nonsense"):
        calibrated("compute.nonsense")
    assert calibrated("compute.nonsense", {}) == {}


def test_an_unwritable_file_is_reported_before_anything_is_measured(uncalibrated, monkeypatch):
    uncalibrated[0].parent.write_text("")
    with pytest.raises(UserError, match=r"TWINCLOCK_CALIBRATION"):
        setup(*HERE)
    assert uncalibrated[1] == []


@pytest.mark.parametrize(("cores", "found"), [((2, 2), (2, 2)), ((3, 2), (2, 3)), ((3,), (1, 3))])
def test_sim_here_has_as_many_workers_as_hardware_cpu_starts(cores, found):
    nodes = [node for node, number in enumerate(cores) for _ in range(number)]
    topology = Topology(tuple(Core((cpu,), node, node) for cpu, node in enumerate(nodes)))
    machine = twins.real(None)
    machine.__dict__.update(topology=topology, _quota=64.0)
    assert tuple(constant.value for constant in everything.seats(machine)) == (*found, sum(cores))


@pytest.mark.slow
def test_sim_here_is_the_twin_of_this_machine(tmp_path):
    """Which the two files of a sweep say: both runs have the same `pair_id`."""
    options = [
        "-m",
        *HERE[1:],
        "hardware=cpu,sim_here",
        "hardware.transport=gloo",
        "hardware.num_workers=2",
        "budget.epochs=0.2",
        "baseline=none",
    ]
    outcome = command(*options, "budget.observations=2", "tracking=files", runs_dir=tmp_path)
    assert outcome.returncode == 0, outcome.stderr
    assert "cpu" in outcome.stdout and "sim_here" in outcome.stdout


@pytest.mark.parametrize(
    ("workers", "size_bytes", "rounds", "read"), [(2, 1e6, 1, 1), (4, 1024, 1, 3), (4, 1e6, 2, 1.5)]
)
def test_an_all_reduce_in_shared_memory_takes_one_round_or_two(workers, size_bytes, rounds, read):
    machine = twins.simulated(workers, twins.FREE, "shared_memory")
    loop = partial(exchange_kinds.loop, exchange_kinds.Exchanges.all_reduce, int(size_bytes), 0, lambda bench: None)
    expected_s = rounds * machine.network.latency_s + read * size_bytes / machine.network.bandwidth_bytes_per_s
    assert loops.seconds(machine, {"sum": loop})["sum"] == pytest.approx(expected_s, rel=0.01)


def test_the_calls_of_shared_memory_count_as_communication():
    protocol = ["+hardware.protocol.transport=shared_memory", "hardware.protocol.call_s=1"]
    case = setup(*HERE[1:], "hardware=sim_cpu", "hardware.num_workers=2", *protocol, "budget.epochs=0.1")
    execution = case.machine.execute(make_program(case), lambda samples: None)
    assert execution.workers[0].comm_s == pytest.approx(execution.run_s, rel=0.01)


@pytest.mark.slow
@needs_two_cores
@pytest.mark.parametrize("where", ["here", pytest.param("apart", marks=pytest.mark.slow)])
def test_a_full_calibration_measures_every_constant_and_sim_here_uses_it(where, tmp_path, monkeypatch, capsys):
    measure_quickly_apart(monkeypatch)
    if where == "here":
        measure_here(monkeypatch)
    file = tmp_path / "mine.yaml"
    assert main(["--output", str(file)]) == 0, capsys.readouterr().err
    printed = capsys.readouterr().out
    assert "network.latency_s" in printed and f"{stored_calibration.VARIABLE}={file}" in printed
    monkeypatch.setenv(stored_calibration.VARIABLE, str(file))
    hardware = setup(*HERE).hardware
    assert hardware.workers_offered == setup("hardware=cpu", *HERE[1:]).hardware.workers_offered
    assert hardware.compute.nonzero_s > 0 and hardware.meeting_s > 0
    written = {line.split(":")[0].strip() for line in file.read_text().splitlines()}
    assert set(files.UNITS) - written == {"inside_latency_s", "inside_bandwidth_bytes_per_s"}  # only clusters have them
