"""`sim_here` has the sockets that `numa2` has now, and the times between them are measured between processors."""

import shutil

import pytest
from composed import unchecked

from hardware.real.cores.topology import Core, Topology
from harness.calibration import memory, twins
from harness.records import stored_calibration
from harness.runner.advice.twin_command import summarize_twin

pytestmark = pytest.mark.linux("NUMA nodes")
HOGWILD = ["algorithm=hogwild", "problem.synthetic_samples=100"]


@pytest.fixture
def use_nodes(build_machine, monkeypatch):
    """Return a function that gives this process a core on each of some NUMA nodes, of which a processor has two."""

    def use(nodes, quota=None):
        numbers = sorted(set(nodes))
        topology = Topology(tuple(Core((cpu,), node, numbers.index(node), node // 2) for cpu, node in enumerate(nodes)))
        build_machine(topology, quota)
        monkeypatch.setattr(stored_calibration, "_read_cores", lambda allowed: topology)
        monkeypatch.setattr("harness.runner.advice.twin_command.read_topology", lambda: topology)
        monkeypatch.setattr("harness.environment.limits.allowed_cpus", lambda: set(range(len(nodes))))

    return use


@pytest.mark.parametrize(
    ("nodes", "quota", "sockets"),
    [([0, 0, 0, 0], None, 1), ([0, 0, 2, 2], None, 2), ([0, 0, 2, 2], 3, 2), ([0, 1, 2, 3], None, 2)],
)
def test_the_twin_has_the_current_layout_whatever_was_stored(use_nodes, tmp_path, monkeypatch, nodes, quota, sockets):
    stored = shutil.copyfile(stored_calibration.path(), tmp_path / "stored.yaml")
    monkeypatch.setattr(stored_calibration, "_name_file", lambda allowed: stored)
    monkeypatch.setattr(stored_calibration, "VARIABLE", "TWINCLOCK_TEST_CALIBRATION")
    use_nodes(nodes, quota)
    twin = unchecked(*HOGWILD, "hardware=sim_here")
    assert twin.hardware.memory.sockets == sockets
    assert twin.num_workers == unchecked(*HOGWILD, "hardware=numa2").num_workers
    stored_calibration.copy_with_layout(tmp_path / "copy.yaml")
    use_nodes([0])
    with stored_calibration.use_copy(tmp_path / "copy.yaml"):
        assert unchecked(*HOGWILD, "hardware=sim_here").hardware.memory == twin.hardware.memory


def test_jobs_share_a_calibration_only_if_their_sockets_are_equally_far_apart(use_nodes):
    names = []
    for nodes in ([0, 0, 0, 0], [0, 0, 1, 1], [0, 0, 2, 2], [2, 2, 2, 2]):
        use_nodes(nodes)
        names.append(stored_calibration._name_file.__wrapped__(frozenset(range(4))))
    assert len(set(names)) == 3 and names[0] == names[-1]


def test_the_probes_and_the_workers_of_a_calibration_are_on_two_processors(use_nodes):
    use_nodes([0, 0, 1, 1, 2, 2, 3, 3])
    assert memory.pairs(twins.real(None).topology) == ((0, 1), (0, 4))
    assert [seat.cpus for seat in twins.real(2).topology.seats(2)] == [(0,), (4,)]


def test_the_twin_of_workers_that_fill_a_socket_has_all_its_cores_under_a_quota(use_nodes):
    use_nodes([0] * 4 + [2] * 4, quota=3)
    summary = summarize_twin(unchecked(*HOGWILD, "hardware=numa2", "hardware.pin_policy=fill"))
    assert "hardware.memory.cores_per_socket=4" in summary["run/twin_command"]
