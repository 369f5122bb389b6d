"""Topology from fake kernel trees, and the pinning computed from it."""

import pytest

from hardware.real.cores.topology import Core, Topology, parse_cpu_list, read_topology
from harness.environment.system import allowed_cpus
from harness.errors import UserError
from tests.support.toys import machine


@pytest.fixture
def tree(tmp_path):
    """Writes a fake /sys/devices/system: nodes as lists of cores, a core as its hardware threads."""

    def write(nodes):
        for number, cores in enumerate(nodes):
            cpus = [cpu for core in cores for cpu in core]
            folder = tmp_path / "node" / f"node{number}"
            folder.mkdir(parents=True)
            (folder / "cpulist").write_text(",".join(map(str, cpus)) + "\n")
            for core in cores:
                for cpu in core:
                    topology = tmp_path / "cpu" / f"cpu{cpu}" / "topology"
                    topology.mkdir(parents=True)
                    (topology / "thread_siblings_list").write_text(",".join(map(str, core)) + "\n")
        return tmp_path

    return write


def cpus_of(topology, num_workers, **options):
    return [seat.cpus for seat in topology.seats(num_workers, **options)]


TWO_NODES = [[(0, 4), (1, 5)], [(2, 6), (3, 7)]]
FOUR_NODES = [[(0,), (1,)], [(2,), (3,)], [(4,), (5,)], [(6,), (7,)]]


@pytest.mark.parametrize(("text", "cpus"), [("0-3\n", [0, 1, 2, 3]), ("0,2-3,8", [0, 2, 3, 8]), ("\n", []), ("5", [5])])
def test_cpu_lists_in_the_kernels_format_are_parsed(text, cpus):
    assert parse_cpu_list(text) == cpus


def test_workers_are_spread_round_robin_over_two_nodes_on_cores_before_siblings(tree):
    topology = read_topology(tree(TWO_NODES), set(range(8)))
    assert (topology.num_sockets, topology.num_cores, topology.virtual) == (2, 4, False)
    assert cpus_of(topology, 9) == [(0,), (2,), (1,), (3,), (4,), (6,), (5,), (7,), (0,)]


def test_workers_with_several_threads_stay_on_one_socket(tree):
    topology = read_topology(tree(TWO_NODES), set(range(8)))
    assert cpus_of(topology, 2, cpus_per_worker=2) == [(0, 1), (2, 3)]
    assert cpus_of(topology, 1, cpus_per_worker=8) == [(0, 1, 4, 5)]


def test_workers_are_spread_over_four_numa_nodes(tree):
    topology = read_topology(tree(FOUR_NODES), set(range(8)))
    assert cpus_of(topology, 4) == [(0,), (2,), (4,), (6,)]
    two = topology.with_sockets(2)
    assert {core.node for core in two.cores} == {0, 1} and not two.virtual


def test_two_nodes_are_filled_one_after_the_other_cores_before_siblings(tree):
    topology = read_topology(tree(TWO_NODES), set(range(8)))
    filled = [(0,), (1,), (2,), (3,), (4,), (5,), (6,), (7,)]
    assert cpus_of(topology, 10, policy="fill") == [*filled, (0,), (1,)]
    assert [seat.socket for seat in topology.seats(6, policy="fill")] == [0, 0, 1, 1, 0, 0]


def test_filling_keeps_workers_with_several_threads_on_one_socket(tree):
    topology = read_topology(tree(TWO_NODES), set(range(8)))
    assert cpus_of(topology, 4, cpus_per_worker=2, policy="fill") == [(0, 1), (2, 3), (4, 5), (6, 7)]


def test_siblings_share_a_core_before_the_next_one_is_taken(tree):
    topology = read_topology(tree(TWO_NODES), set(range(8)))
    pairs = [(0,), (4,), (1,), (5,), (2,), (6,), (3,), (7,)]
    assert cpus_of(topology, 10, policy="siblings") == [*pairs, (0,), (4,)]
    assert [seat.socket for seat in topology.seats(6, policy="siblings")] == [0, 0, 0, 0, 1, 1]
    assert cpus_of(topology, 3, cpus_per_worker=2, policy="siblings") == [(0, 4), (1, 5), (2, 6)]


def test_pin_policy_siblings_starts_at_a_core_that_has_siblings(tree):
    topology = read_topology(tree(TWO_NODES), {0, 1, 5})
    assert cpus_of(topology, 3, policy="siblings") == [(1,), (5,), (0,)]


@pytest.mark.parametrize(
    ("policy", "expected"),
    [("spread", [(0,), (1,), (2,), (3,), (4,), (5,)]), ("fill", [(0,), (1,), (2,), (3,), (4,), (5,)])],
)
def test_no_second_hyperthread_is_used_while_any_socket_has_a_free_core(tree, policy, expected):
    """Sockets of one and three cores, the first core and the first of the other three with two threads."""
    topology = read_topology(tree([[(0, 4)], [(1, 5), (2,), (3,)]]), set(range(6)))
    assert cpus_of(topology, 6, policy=policy) == expected


@pytest.mark.parametrize(("policy", "expected"), [("spread", [0, 1, 2, 3]), ("fill", [0, 0, 1, 1])])
def test_the_pin_policy_decides_the_sockets_on_four_numa_nodes(tree, policy, expected):
    topology = read_topology(tree(FOUR_NODES), set(range(8)))
    assert [seat.socket for seat in topology.seats(4, policy=policy)] == expected


def test_only_allowed_cpus_count(tree):
    topology = read_topology(tree(TWO_NODES), {4, 5, 6})
    assert topology.cores == (Core((4,), 0, 0), Core((5,), 0, 0), Core((6,), 1, 1))


def test_a_node_without_allowed_cpus_is_not_a_socket(tree):
    topology = read_topology(tree(TWO_NODES), {2, 3})
    assert topology.cores == (Core((2,), 1, 0), Core((3,), 1, 0))


def test_a_machine_without_numa_folders_is_one_node(tmp_path):
    assert read_topology(tmp_path, {0, 1}).cores == (Core((0,), 0, 0), Core((1,), 0, 0))


def test_virtual_sockets_split_the_cores():
    one_node = Topology(tuple(Core((cpu,), 0, 0) for cpu in range(4)))
    split = one_node.with_sockets(2)
    assert split.virtual and cpus_of(split, 4) == [(0,), (2,), (1,), (3,)]


def test_one_core_is_shared_by_virtual_sockets():
    split = Topology((Core((0,), 0, 0),)).with_sockets(2)
    assert split.virtual and (split.num_sockets, split.num_cores) == (2, 1)
    assert cpus_of(split, 2) == [(0,), (0,)]


ONE_NODE = Topology(tuple(Core((cpu,), 0, 0) for cpu in range(2)))


@pytest.mark.linux("pinning")
def test_virtual_sockets_get_a_note(build_machine):
    build_machine(ONE_NODE)
    assert machine(num_nodes=2).check() == [
        "hardware.num_nodes=2: this machine has 1 NUMA node; its 2 cores are split into 2 virtual sockets "
        "(hardware.strict=true refuses this)"
    ]
    build_machine(Topology(ONE_NODE.cores[:1]))
    assert "1 core, which 2 virtual sockets share" in machine(1, num_nodes=2).check()[0]


@pytest.mark.linux("pinning")
def test_oversubscription_gets_a_note(build_machine):
    build_machine(ONE_NODE)
    assert machine(2).check() == []
    assert machine(3).check() == ["hardware.num_workers=3: 3 workers share 2 cores (hardware.strict=true refuses this)"]
    with_server = "hardware.num_workers=2: 2 workers and 1 server share 2 cores (hardware.strict=true refuses this)"
    assert machine(3).check(num_servers=1) == [with_server]
    assert "2 workers with 2 threads each share 2 cores" in machine(2, intra_op_threads=2).check()[0]


@pytest.mark.parametrize("settings", [{"num_nodes": 2}, {"num_workers": 3}])
def test_strict_hardware_refuses_what_would_otherwise_get_a_note(build_machine, settings):
    build_machine(ONE_NODE)
    with pytest.raises(UserError, match=r"hardware\.strict=true"):
        machine(strict=True, **settings).check()


@pytest.mark.linux("pinning")
def test_the_machine_offers_one_worker_per_core(build_machine, tree):
    build_machine(read_topology(tree(TWO_NODES), set(range(8))))
    assert machine(None).workers_offered == 4
    assert machine(None, num_nodes=1).workers_offered == 2
    assert machine(None, intra_op_threads=3).workers_offered == 1


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("num_nodes", 0),
        ("intra_op_threads", 0),
        ("timeout_s", 0.0),
        ("memory_policy", "nearby"),
        ("pin_policy", "scatter"),
    ],
)
def test_senseless_hardware_settings_are_refused(setting, value):
    with pytest.raises(UserError) as refusal:
        machine(**{setting: value})
    assert refusal.value.field.rpartition(".")[2] == setting


def test_a_pin_policy_without_pinning_gets_a_note(build_machine):
    build_machine(ONE_NODE)
    (notice,) = machine(2, pinning=False, pin_policy="fill").check()
    assert notice.startswith("hardware.pin_policy=fill has no effect: hardware.pinning=false")
    assert machine(2, pinning=False).check() == []


@pytest.mark.linux("pinning")
def test_pin_policy_siblings_is_refused_without_hyperthreads(build_machine):
    build_machine(ONE_NODE)
    with pytest.raises(UserError, match=r"hardware\.pin_policy=siblings .* hardware=sim_cpu"):
        machine(2, pin_policy="siblings").check_there()
    machine(2, pinning=False, pin_policy="siblings").check_there()  # nobody is bound to anything


@pytest.mark.linux("pinning")
def test_pin_policy_siblings_offers_one_worker_per_hardware_thread(build_machine, tree):
    build_machine(read_topology(tree(TWO_NODES), set(range(8))))
    machine(2, pin_policy="siblings").check_there()
    assert machine(None, pin_policy="siblings").workers_offered == 8
    assert machine(8, pin_policy="siblings").check() == []  # sharing cores is what was asked for
    assert "9 workers share 8 hardware threads" in machine(9, pin_policy="siblings").check()[0]


def test_memory_on_a_numa_node_that_does_not_exist_is_refused():
    with pytest.raises(UserError, match=r"hardware\.memory_policy.*'bind:77'"):
        machine(memory_policy="bind:77").check()


def test_the_topology_of_this_machine_is_read():
    topology = read_topology()
    assert {cpu for core in topology.cores for cpu in core.cpus} == allowed_cpus()


@pytest.mark.numa
def test_two_real_numa_nodes_need_no_virtual_sockets():
    topology = read_topology()
    assert topology.num_sockets >= 2 and not topology.with_sockets(2).virtual
    assert machine(None, num_nodes=2, strict=True).check() == []
