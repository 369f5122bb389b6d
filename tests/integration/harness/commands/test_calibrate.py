"""This machine is measured, quickly and badly, and the simulator takes what comes of it."""

import numpy as np
import pytest
from composed import execution
from quick_calibration import measure_here, measure_quickly, needs_two_cores

from hardware.real.cores.topology import Core, Topology, read_topology
from harness.calibration import core, files, memory, mutex_timing
from harness.calibration.constant import MeasuredConstant, repeated, warning
from harness.commands.calibrate import main
from harness.environment.system import allowed_cpus
from harness.errors import UserError
from harness.settings.build import build
from harness.settings.composing import composed


@pytest.fixture
def quick(monkeypatch):
    measure_quickly(monkeypatch)
    measure_here(monkeypatch)


@pytest.mark.slow
@needs_two_cores
def test_device_files_are_written_and_used(quick, tmp_path, capsys):
    assert main(["memory", "--output", str(tmp_path), "--name", "mine"]) == 0
    printed = capsys.readouterr().out
    assert "outstanding_misses" in printed and f"--config-dir {tmp_path}" in printed
    chosen = ["hardware=sim_cpu", "hardware/memory=mine", "hardware/compute=mine", "hardware.num_workers=2"]
    hardware = build(composed(chosen, tmp_path).hardware, "hardware")
    assert hardware.memory.cache_bytes >= 2**14 and hardware.memory.same_socket_s > 0
    assert hardware.compute.nonzero_s > 0 and 0 < hardware.memory.sequential_rows <= 1
    for name in (*files.MEMORY, *files.CORE):
        assert f"\n{name}: " in "\n".join(path.read_text() for path in tmp_path.rglob("mine.yaml"))
    tiny = ["problem.synthetic_samples=200", "problem.synthetic_features=50", "problem.synthetic_nonzeros_per_sample=5"]
    chosen = [f"hydra.searchpath=['file://{tmp_path}']", "algorithm=hogwild", *chosen, *tiny, "tracking=none"]
    done = execution(*chosen)
    assert done.failure is None and done.run_s > 0


@pytest.mark.slow
@needs_two_cores
@pytest.mark.alone
def test_updates_of_shared_and_private_cache_lines_are_timed():
    """Which are more expensive is not asserted: two virtual CPUs may be threads of one core."""
    cpus, _ = memory.pairs(read_topology())
    seconds = memory.interleaved(cpus, [(memory.HOT, True, False), (memory.WARM, False, True)])
    assert seconds.shape == (2, memory.ROUNDS // memory.IN_A_ROW) and (seconds > 0).all()


@needs_two_cores
@pytest.mark.alone
def test_two_cores_hold_the_timed_mutex_in_turns():
    cpus, _ = memory.pairs(read_topology())
    owner, turns = mutex_timing.contended(cpus)
    assert len(owner) == len(turns) > 0
    assert (turns[:, 1] - turns[:, 0] >= mutex_timing.HELD_NS / 2).all() and (turns[1:, 0] >= turns[:-1, 1]).all()
    gone, had = mutex_timing.handed_over(cpus, np.full(20, mutex_timing.DOZE_NS))
    assert (had[:, 1] >= gone[:, 0]).all() and (gone[:, 0] > 0).all()


def imaginary_lines(monkeypatch, *passes):
    """Stand in for a machine with given costs in each pass: of an own line, a miss, a clash and an atomic clash."""
    own_s, miss_s, clash_s, atomic_clash_s = np.transpose(passes)

    def seconds(lines, shared, atomic):
        misses, clashes = memory._count_misses_and_clashes(lines)
        return own_s + shared * (misses * miss_s + clashes * (atomic_clash_s if atomic else clash_s))

    monkeypatch.setattr(memory, "interleaved", lambda cpus, cases: np.array([seconds(*case) for case in cases]))


def test_cache_line_costs_come_from_the_median_pass(monkeypatch):
    """In one pass of three, a hypervisor has moved the two cores apart."""
    near, far = (1e-9, 3e-9, 14e-9, 65e-9), (4e-9, 30e-9, 40e-9, 200e-9)
    imaginary_lines(monkeypatch, near, far, near)
    assert memory.contention((0, 1)) == pytest.approx(near[1:], rel=1e-9, abs=0)


def test_virtual_cpus_that_are_threads_of_one_core_are_calibrated(monkeypatch):
    imaginary_lines(monkeypatch, (1.4e-9, -1e-10, 5e-9, 7e-9))
    monkeypatch.setattr(memory, "transfer", lambda cpus: (6e-9, 1e-9))
    monkeypatch.setattr(memory, "_measure_within_core", lambda cpu, overlap: [])
    two = Topology(tuple(Core((cpu,), node=0, socket=0) for cpu in range(2)))
    found = {constant.name: constant.value for constant in memory.between_cores(two)}
    assert found["outstanding_misses"] == memory.MOST_MISSES
    assert (found["outstanding_clashes"], found["outstanding_atomics"]) == pytest.approx((6 / 5, 1))


def test_calibration_on_one_core_is_refused():
    with pytest.raises(UserError, match="calibrating memory needs two cores"):
        memory.pairs(Topology((Core((0, 1), node=0, socket=0),)))


def test_pairs_of_cores_are_chosen_within_a_socket_and_across_sockets():
    cores = tuple(Core((cpu,), node=cpu // 2, socket=cpu // 2) for cpu in range(4))
    assert memory.pairs(Topology(cores)) == ((0, 1), (0, 2))
    assert memory.pairs(Topology(cores[:2])) == ((0, 1), None)
    assert memory.pairs(Topology((cores[0], cores[2]))) == ((0, 2), (0, 2))


@needs_two_cores
def test_an_unwritable_folder_is_reported_in_one_sentence(quick, tmp_path, capsys):
    (tmp_path / "file").write_text("")
    assert main(["memory", "--output", str(tmp_path / "file")]) == 1
    assert "error: --output" in capsys.readouterr().err


def test_an_invalid_name_is_refused_before_anything_is_measured(capsys):
    assert main(["memory", "--name", "my machine"]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith("error: --name ") and "underscores" in line and "'my machine'" in line


@needs_two_cores
def test_every_memory_constant_is_measured_on_this_topology(quick):
    found = {constant.name: constant.value for constant in memory.constants(read_topology())}
    assert set(found) | {"lock_s", "sequential_rows"} == set(files.MEMORY)
    assert all(value >= 0 for value in found.values())


@needs_two_cores
def test_two_threads_of_a_core_are_timed_together(quick):
    """Two cores stand for them: some processors have none."""
    assert 0 < core.throughput_together(sorted(allowed_cpus())[:2]) <= 2


def test_repeated_constants_are_medians_with_their_spread():
    """3 of 4 repetitions make sense; the lower of two middles would be the median of an even number."""
    values = iter([2.0, None, 1.0, 1.5])

    def measure():
        value = next(values)
        if value is None:
            raise UserError("no core slept")
        yield MeasuredConstant("lock_s", value, f"as {value}")

    (constant,) = repeated(measure, 4)
    assert (constant.value, constant.how) == (1.5, "as 1.5") and constant.spread == pytest.approx(0.5 / 1.5)
    assert files._format_line(constant, "s") == "lock_s: 1.500e+00  # s; as 1.5; half of the repetitions within 33 %"


def test_it_is_an_error_if_no_repetition_is_valid():
    def measure():
        raise UserError("no core slept")
        yield

    with pytest.raises(UserError, match="slept"):
        list(repeated(measure, 3))


def test_constants_that_repetitions_disagree_on_are_named():
    steady, noisy, once = (
        MeasuredConstant("wake_s", 1.0, "", 0.05),
        MeasuredConstant("lock_s", 1.0, "", 0.6),
        MeasuredConstant("sockets", 1, ""),
    )
    assert warning([steady, once]) == ""
    assert "repetitions of lock_s often differ by more than 30 %" in warning([steady, noisy, once])


def test_constants_of_a_poor_fit_are_named():
    good, bad = (
        MeasuredConstant(name, 1.0, "", 0.05, misfit) for name, misfit in (("latency_s", 0.05), ("setup_s", 0.4))
    )
    assert warning([good]) == ""
    assert "predictions of setup_s are off by more than 15 %" in warning([good, bad])
    assert (
        files._format_line(bad, "s")
        == "setup_s: 1.000e+00  # s; ; half of the repetitions within 5 %; usually off by 40 %"
    )


def quick_turns(wake_ns=9_000.0, sleep_ns=14_000.0, rounds=5):
    """Of a core that has a mutex for 200 ns at a time, while another one sleeps on it, is woken, and finds it held."""
    times, now_ns = [], 0.0
    for _ in range(rounds):
        for turn in range(int(sleep_ns / 250) + 1):
            left_ns = wake_ns if turn == 0 else 40.0
            times.append((now_ns, now_ns + 200, now_ns + 200 + left_ns))
            now_ns += 210 + left_ns
    return np.zeros(len(times), int), np.array(times)


def test_the_wake_up_time_is_derived_from_mutex_handovers():
    assert mutex_timing.woken(*quick_turns()) == pytest.approx((9_000, 14_000), rel=0.02)  # to a turn


def test_a_sleep_with_a_turn_of_the_other_core_is_left_out_of_the_wake_up_time():
    owner, times = quick_turns(rounds=6)
    later = times.copy()
    later[20:] += 1e6  # in the first of five sleeps the other core had a turn
    owner[20] = 1
    assert mutex_timing.woken(owner, later) == pytest.approx((9_000, 14_000), rel=0.02)
    with pytest.raises(UserError, match="no core slept"):
        mutex_timing.woken(*(part[1:50] for part in quick_turns()))


def test_the_time_to_fall_asleep_is_derived_from_the_release_cost(monkeypatch):
    """An imaginary machine: asked 80 ns after the mutex was taken, asleep 220 ns later; 400 ns or 11 us to let go."""

    def handed_over(cpus, held_ns):
        waited_ns = held_ns - 80.0
        left_ns = np.where(waited_ns > 220, 11_000.0, 400.0)
        asked_ns = held_ns - waited_ns
        had_ns = np.where(waited_ns > 220, held_ns + left_ns + 8000, asked_ns + 400.0)
        return np.stack([held_ns, held_ns + left_ns], 1), np.stack([asked_ns, had_ns], 1)

    monkeypatch.setattr(mutex_timing, "handed_over", handed_over)
    monkeypatch.setattr(mutex_timing, "contended", lambda cpus: quick_turns())
    wake_s, sleep_s, doze_s, futex_s = mutex_timing.time_mutex((0, 1))
    assert (wake_s, sleep_s, futex_s) == pytest.approx((9e-6, 14e-6, 400e-9), rel=0.02)
    assert doze_s == pytest.approx(220e-9, abs=1.5e-9 * mutex_timing.DOZE_NS / mutex_timing.DOZE_ROUNDS)


def test_a_mutex_that_sleeps_at_once_is_an_invalid_measurement(monkeypatch):
    def handed_over(cpus, held_ns):
        return np.stack([held_ns, held_ns + 11_000.0], 1), np.stack([held_ns - 80.0, held_ns + 19_000.0], 1)

    monkeypatch.setattr(mutex_timing, "contended", lambda cpus: quick_turns())
    monkeypatch.setattr(mutex_timing, "handed_over", handed_over)
    with pytest.raises(UserError, match="slept at once"):
        mutex_timing.time_mutex((0, 1))
