"""`twinclock calibrate cluster` finds a link's constants, and writes hardware files that need no calibration."""

import json
import re
from pathlib import Path

import pytest
import yaml
from commands import ROOT, Python, command, module, python
from patience import PATIENCE_S
from quick_calibration import needs_two_cores
from worlds import by_hand, clean_environment, free_port

from experiments.benchmarks.cluster_twin import run_on_hosts
from hardware.real.namespaces import Links, connected
from harness.calibration import cluster, cluster_files, files, link, loops, messages, rounds, twins
from harness.calibration.constant import MeasuredConstant
from harness.commands.calibrate_cluster import _print_results
from harness.errors import UserError
from harness.runner.advice.twin_command import summarize_twin
from harness.runner.build import build_setup
from harness.settings.invocation import make_current
from harness.settings.outside_hydra import composed_command
from harness.terminal.summary import _describe_twin

LINK = {"network.latency_s": 8e-5, "network.bandwidth_bytes_per_s": 2.5e6, "protocol.call_s": 3e-5}
LINK |= {"protocol.skew": 0.08, "protocol.after_computing_s": 1e-4, "protocol.core_share": 0.2}
SHORT = ["algorithm=all_reduce", "problem=digits_mlp", "budget.steps=2", "baseline=none", "tracking=files"]


def write_lab(folder: Path, name: str = "lab") -> list[Path]:
    of_link = [MeasuredConstant(key, value, "known") for key, value in LINK.items()]
    of_host = files.read_stored(ROOT / "tests/support/calibration.yaml").constants
    return cluster_files.write_cluster(folder, name, "a processor", of_link, of_host)


@pytest.mark.slow
def test_the_constants_of_a_simulated_link_are_found():
    machine = twins.changed(link.make_two_hosts(), LINK | {"seconds_per_sample": 2e-5})
    times_s = loops.seconds(machine, link._list_cases(2**16, messages.draw_batches), loops.STATELESS)
    constants, error = link.fit_link(link.LinkTimings([times_s], 2**16))
    # A fit is linear between two points of a model that is linear in pieces.
    assert {constant.name: constant.value for constant in constants} == pytest.approx(LINK, rel=0.02)
    assert error == pytest.approx(0, abs=0.01)


@pytest.mark.slow
def test_small_messages_that_pass_in_a_burst_do_not_raise_the_bandwidth():
    machine = twins.changed(link.make_two_hosts(), LINK | {"seconds_per_sample": 2e-5})
    times_s = loops.seconds(machine, link._list_cases(2**16, messages.draw_batches), loops.STATELESS)
    times_s = {case: time_s / 4 if case.startswith("small") else time_s for case, time_s in times_s.items()}
    constants, _ = link.fit_link(link.LinkTimings([times_s], 2**16))
    (bandwidth,) = [constant.value for constant in constants if constant.name == messages.BANDWIDTH]
    assert bandwidth == pytest.approx(LINK[messages.BANDWIDTH], rel=0.02)


@pytest.mark.slow
@pytest.mark.parametrize(("workers", "per_host"), [(2, 1), (32, 1), (8, 4)])
def test_the_files_simulate_any_number_of_hosts_without_a_calibration(tmp_path, workers, per_host):
    write_lab(tmp_path / "my study")
    sizes = [f"hardware.num_workers={workers}", f"hardware.network.devices_per_host={per_host}"]
    arguments = ["--config-dir", tmp_path / "my study", "hardware=lab", *sizes, *SHORT]
    done = command(*arguments, runs_dir=tmp_path, TWINCLOCK_CALIBRATION=str(tmp_path / "none.yaml"))
    assert done.returncode == 0, done.stderr
    assert not (tmp_path / "none.yaml").exists()
    (summary,) = [json.loads(path.read_text()) for path in tmp_path.glob("*/*/summary.json")]
    assert summary["perf/comm_frac"] > 0.5


def test_the_files_have_the_measured_values_and_are_found_again(tmp_path):
    hardware, core = write_lab(tmp_path)
    (tmp_path / "hardware/other.yaml").write_text("defaults: [sim_ethernet]\nnum_workers: 6\n")
    (tmp_path / "hardware/broken.yaml").write_text("[")
    assert yaml.safe_load(hardware.read_text())["network"]["bandwidth_bytes_per_s"] == 2.5e6
    assert "${" not in hardware.read_text() + core.read_text()
    assert cluster_files.list_clusters([str(tmp_path)]) == ["lab"]


@pytest.mark.parametrize(
    ("name", "reason"), [("lab", "would replace"), ("sim_here", "built-in"), ("a100", "built-in"), ("../x", "letters")]
)
def test_a_name_that_would_replace_or_hide_a_file_is_refused(tmp_path, name, reason):
    write_lab(tmp_path)
    with pytest.raises(UserError, match=f"--name.*{reason}"):
        cluster_files.check_name(tmp_path, name)


def test_without_a_launcher_the_refusal_names_one(tmp_path):
    done = module("harness.commands.calibrate", "cluster", "--output", tmp_path / "study")
    assert done.returncode == 1 and "got 1: start it with `srun -N 2 -n 2" in done.stderr
    assert not (tmp_path / "study").exists()


@pytest.mark.slow
def test_two_ranks_on_one_host_are_refused_once(tmp_path):
    port = free_port()
    arguments = ["-m", "harness.commands.calibrate", "cluster", "--output", tmp_path]
    with Python(arguments, env=clean_environment() | by_hand(2, port, rank=1)) as second:
        first = python(*arguments, **by_hand(2, port))
        _, said = second.communicate(timeout=PATIENCE_S)
    assert first.returncode and second.returncode
    assert "both ranks are on the host" in first.stderr and "both ranks" not in said
    assert not list(tmp_path.iterdir())


def test_operators_are_timed_on_no_more_workers_than_there_are_cores(monkeypatch):
    workers = []

    def stop_after_operators(num_workers):
        workers.append(num_workers)
        raise InterruptedError

    monkeypatch.setattr(rounds, "_time_operators", stop_after_operators)
    monkeypatch.setattr(rounds.MeasuredRounds, "_run_measurement", lambda rounds, what, measure: measure())
    with pytest.raises(InterruptedError):
        rounds.MeasuredRounds(twins.real(1).topology, 1, chosen=cluster.HOST_PARTS).measure()
    assert workers == [1]


@pytest.mark.parametrize(("spread", "error", "warns"), [(0.01, -0.05, False), (0.3, -0.05, True), (0.01, -0.25, True)])
def test_an_unsteady_or_badly_fitted_link_gets_a_warning(capsys, spread, error, warns):
    constants = {key: MeasuredConstant(key, value, "known", spread) for key, value in LINK.items()}
    _print_results(cluster.ClusterResults(constants, error, []), Path("study"), "lab")
    printed = capsys.readouterr().out
    assert "(20.0 Mb/s)" in printed and "80 us" in printed
    assert ("unreliable" in printed) == warns


def describe_twin(monkeypatch, *arguments: str) -> str:
    """Return the line `twin` of a run on two hosts with two ranks each."""
    for name, value in (by_hand(4, 1) | {"LOCAL_WORLD_SIZE": "2"}).items():
        monkeypatch.setenv(name, value)
    config = composed_command([*arguments, "hardware=torchrun", *SHORT])
    make_current(config)
    return _describe_twin(summarize_twin(build_setup(config)))


def test_a_run_on_two_hosts_gets_the_command_that_calibrates_them(monkeypatch):
    assert "calibrate cluster --name lab --output my_study" in describe_twin(monkeypatch)


def test_a_run_on_calibrated_hosts_gets_the_command_of_its_twin(monkeypatch, tmp_path):
    write_lab(tmp_path, "what_if")
    write_lab(tmp_path)
    line = describe_twin(monkeypatch, "--config-dir", str(tmp_path))
    assert line.startswith("if this run was on lab, and not on what_if: ")
    assert line.endswith("hardware=lab hardware.num_workers=4 hardware.network.devices_per_host=2")


@pytest.mark.netns
@needs_two_cores
def test_two_namespaces_are_calibrated_and_paired_with_their_twin(tmp_path, capfd):
    with connected(2, Links(0.0, 6.25e6)) as hosts:
        run_on_hosts(hosts, tmp_path, "calibrate", "cluster", "--name=lab", "--output=study")
        run_on_hosts(hosts, tmp_path, "run", "--config-dir=study", "hardware=torchrun", *SHORT)
    assert re.search(r"bandwidth .* Mb/s.*\nlatency .* us.*\nerror .*%", capfd.readouterr().err)
    (real,) = tmp_path.glob("runs/*/*/summary.json")
    twin = json.loads(real.read_text())["run/twin_command"].split()
    assert command(*twin[twin.index("--config-dir") :], cwd=tmp_path).returncode == 0
    assert "simulated against real" in module("harness.commands.compare", "runs", cwd=tmp_path).stdout
