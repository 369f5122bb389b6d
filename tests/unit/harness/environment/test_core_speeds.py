"""Runs take the fast cores of a processor with several kinds, which fake kernel trees describe."""

import pytest
from composed import unchecked

from hardware.real.cores.topology import read_topology
from harness.calibration import storing, twins
from harness.environment import core_speeds
from harness.environment.core_speeds import find_slow_cpus
from harness.records import stored_calibration
from harness.runner.advice.twin_command import _list_seat_settings
from harness.runner.resume import stored_settings
from tests.support.toys import machine

CAPACITY = "cpu_capacity"
FREQUENCY = "cpufreq/cpuinfo_max_freq"
needs_pinning = pytest.mark.linux("pinning")


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setattr(core_speeds, "read_sysctl", lambda name: "")
    return tmp_path / "system"


def write_file(path, value):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{value}\n")


def write_cpus(root, name, values):
    write_file(root / "cpu/online", f"0-{len(values) - 1}")
    for cpu, value in enumerate(values):
        write_file(root / f"cpu/cpu{cpu}" / name, value)


@pytest.fixture
def use_tree(root, build_machine, monkeypatch):
    """Return a function that makes the files under `root` this machine's, with some of their CPUs allowed."""

    def use(allowed):
        topology = read_topology(root, set(allowed))
        build_machine(topology)
        monkeypatch.setattr("hardware.real.cores.idle_cores.find_busy_cpus", lambda *interval_s: set())
        monkeypatch.setattr("harness.runner.advice.twin_command.read_topology", lambda: topology)
        return topology

    return use


@pytest.fixture
def laptop(root, use_tree):
    """Make this a machine whose CPUs 0 to 3 are slow and 4 to 7 are fast, in the order that Arm's have."""
    write_cpus(root, CAPACITY, [450] * 4 + [1024] * 4)
    return use_tree(range(8))


def list_cpus(hardware):
    return sorted(cpu for cpus in hardware._crew.cpus for cpu in cpus)


@pytest.mark.parametrize(
    ("name", "speeds", "slow"),
    [
        pytest.param(CAPACITY, [300, 300, 870, 1024], (0, 1), id="three kinds"),
        pytest.param(FREQUENCY, [5100, 5100, 3300, 3300], (2, 3), id="compact cores"),
        pytest.param(FREQUENCY, [4600, 4800, 4700, 4600], (), id="favoured cores"),
        pytest.param(FREQUENCY, [5300, 6100, 6900, 7700], (), id="a ranking"),
        pytest.param(FREQUENCY, [5100, "<unknown>", 3300, 3300], (), id="unreadable"),
    ],
)
def test_slow_cores_begin_at_a_gap_in_the_speeds(root, name, speeds, slow):
    write_cpus(root, CAPACITY, [1024] * 4)
    write_cpus(root, name, speeds)
    assert find_slow_cpus({0, 1, 2, 3}, root) == slow


@pytest.mark.parametrize(("second_kind", "num_workers"), [("Efficiency", 6), ("", 6), ("Performance", 18)])
def test_a_mac_has_a_worker_for_each_super_or_performance_core(root, use_tree, monkeypatch, second_kind, num_workers):
    answers = {"hw.perflevel0.logicalcpu": "6", "hw.perflevel1.logicalcpu": "12", "hw.perflevel1.name": second_kind}
    monkeypatch.setattr(core_speeds, "read_sysctl", answers.get)
    use_tree(range(18))
    assert machine(None).workers_offered == num_workers


@needs_pinning
def test_intels_performance_cores_have_two_threads_each(root, use_tree):
    write_file(root.parent / "cpu_core/cpus", "0-3")
    write_cpus(root, "topology/thread_siblings_list", ["0-1", "0-1", "2-3", "2-3", 4, 5, 6, 7])
    use_tree(range(8))
    assert list_cpus(machine(None)) == [0, 2]
    assert list_cpus(machine(None, pin_policy="siblings")) == [0, 1, 2, 3]
    assert list_cpus(machine(3)) == [0, 2, 4]


@needs_pinning
@pytest.mark.parametrize("settings", [{}, {"num_nodes": 2}, {"intra_op_threads": 2}, {"strict": True}], ids=str)
def test_the_default_and_its_baseline_take_fast_cores_and_a_note_says_so(laptop, settings):
    hardware = machine(None, **settings)
    assert list_cpus(hardware) == [4, 5, 6, 7]
    assert list_cpus(hardware.sequential()) == [4]
    assert "4 fast cores and 4 slow" in hardware.check()[-1]
    assert f"hardware.num_workers={2 * hardware.workers_offered}" in hardware.check()[-1]


@needs_pinning
@pytest.mark.parametrize("num_nodes", [None, 2])
def test_further_workers_get_as_few_slow_cores_as_possible(laptop, num_nodes):
    hardware = machine(5, num_nodes=num_nodes)
    assert list_cpus(hardware) == [0, 4, 5, 6, 7]
    assert "1 of the slow" in hardware.check()[-1]
    assert list_cpus(hardware.sequential()) == [4]


@needs_pinning
def test_fewer_workers_and_ranks_of_torchrun_get_fast_cores_without_a_note(laptop):
    assert [seat.cpus for seat in laptop.seats(2)] == machine(2)._crew.cpus == [(4,), (5,)]
    assert machine(2).check() == []


@needs_pinning
@pytest.mark.parametrize(("allowed", "used", "baseline"), [([0, 1, 2], [0, 1, 2], [0]), ([0, 1, 4], [0, 4], [4])])
def test_a_run_stays_parallel_without_two_fast_cores(laptop, use_tree, allowed, used, baseline):
    use_tree(allowed)
    assert (list_cpus(machine(None)), list_cpus(machine(None).sequential())) == (used, baseline)


def test_a_machine_with_two_nodes_keeps_all_cores(laptop, root, use_tree):
    write_file(root / "node/node0/cpulist", "0-3")
    write_file(root / "node/node1/cpulist", "4-7")
    use_tree(range(8))
    assert machine(None).workers_offered == 8


def test_the_twin_is_calibrated_on_fast_cores_and_has_as_many_cores_as_the_run(laptop):
    calibrated = twins.real(None)
    assert [core.cpus for core in calibrated.topology.cores] == [(4,), (5,), (6,), (7,)]
    assert [constant.value for constant in storing.seats(calibrated)] == [1, 4, 4]
    assert "hardware.memory.cores_per_socket=8" in _list_seat_settings(machine(8))


def test_a_calibration_that_has_measured_slow_cores_is_not_used(monkeypatch):
    names = set()
    for slow in ((), (0, 1)):
        monkeypatch.setattr(stored_calibration, "find_slow_cpus", lambda allowed, slow=slow: slow)
        names.add(stored_calibration._name_file.__wrapped__(frozenset(range(4))))
    assert len(names) == 2


def test_a_stored_run_that_has_used_all_cores_keeps_its_workers(laptop, monkeypatch):
    monkeypatch.setattr(stored_settings, "read_topology", lambda: laptop)
    today = unchecked("algorithm=hogwild", "hardware=cpu")
    assert today.num_workers == 4
    assert stored_settings._has_used_slow_cores(today, {"num_workers": 8})
    assert not stored_settings._has_used_slow_cores(today, {"num_workers": 4})
