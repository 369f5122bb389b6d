"""Machines with other numbers of cores and NUMA nodes, with a CPU quota, or in a sandbox."""

import os
import resource
import shlex
from types import SimpleNamespace

import pytest
from commands import command
from composed import checked, execution, setup
from pages import shown

from hardware.real.cores import placement
from hardware.real.cores.topology import read_topology
from hardware.real.world import card
from harness.calibration import bandwidth, everything, waking
from harness.environment import limits, system
from harness.errors import UserError

TINY = ["problem=least_squares", "problem.samples=100", "problem.features=5", "budget.epochs=1"]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """Pretend a machine whose cores have two hardware threads, numbered as Linux does on x86."""

    def pretend(cores, nodes=1, packages=1, quota=None):
        for node in range(nodes):
            first, last = node * cores // nodes, (node + 1) * cores // nodes - 1
            (folder := tmp_path / f"node/node{node}").mkdir(parents=True)
            (folder / "cpulist").write_text(f"{first}-{last},{cores + first}-{cores + last}\n")
        for cpu in range(2 * cores):
            (folder := tmp_path / f"cpu/cpu{cpu}/topology").mkdir(parents=True)
            (folder / "thread_siblings_list").write_text(f"{cpu % cores},{cpu % cores + cores}\n")
            (folder / "physical_package_id").write_text(f"{cpu % cores * packages // cores}\n")
        topology = read_topology(tmp_path, set(range(2 * cores)))
        monkeypatch.setattr("hardware.real.machine.read_topology", lambda: topology)
        monkeypatch.setattr("hardware.real.machine.cpu_quota", lambda: quota)
        monkeypatch.setattr("harness.environment.busy_cpus.cpu_quota", lambda: None)  # keeps the order of the cores
        return topology

    return pretend


@pytest.mark.parametrize(
    ("shape", "workers", "nodes"),
    [
        pytest.param((1,), 1, [(0,), (0,)], id="one core"),
        pytest.param((16, 1, 16), 16, [(0,), (0,)], id="virtual machine with a package for each core"),
        pytest.param((64, 8, 2), 64, [(0, 1, 2, 3), (4, 5, 6, 7)], id="two processors of four nodes"),
        pytest.param((64, 4, 1), 64, [(0, 1), (2, 3)], id="one processor of four nodes"),
        pytest.param((64, 8, 4), 32, [(0, 1), (2, 3)], id="four processors"),
        pytest.param((64, 2, 2, 2.5), 2, [(0,), (1,)], id="quota"),
    ],
)
@pytest.mark.linux("NUMA nodes")
def test_numa2_uses_all_nodes_of_its_sockets(machine, shape, workers, nodes):
    machine(*shape)
    run = setup("hardware=numa2", *TINY)
    assert run.num_workers == workers
    assert [run.hardware.topology.nodes_beneath(socket) for socket in (0, 1)] == nodes


@pytest.mark.slow
@pytest.mark.parametrize("cores", [16, 64])
def test_the_first_command_reaches_its_target_on_a_twin(tmp_path, cores):
    twin = ["hardware=sim_numa2", "hardware.memory.cores_per_socket=32", f"hardware.num_workers={cores}"]
    short = ["budget.observations=1", "baseline=none", "tracking=files"]
    assert "reached after" in command("algorithm=hogwild", *twin, *short, runs_dir=tmp_path).stdout


def test_global_batches_of_the_tutorial_do_not_grow_with_the_machine():
    lines = [line for line in shown("docs/tutorial.md") if "hardware=cpu" in line]
    assert lines
    assert all("hardware.num_workers=2" in shlex.split(line) for line in lines)


@pytest.mark.parametrize(("quota", "threads", "processes"), [(None, 64, 8), (2.0, 2, 2), (0.5, 1, 1)])
@pytest.mark.linux("CPU quotas")
def test_calibration_respects_the_cpu_quota_and_starts_few_processes(machine, quota, threads, processes):
    machine(64, 8, 2, quota)
    planned = []
    everything.Calibration(SimpleNamespace(call=lambda name, measure: planned.append(measure) or {})).rounds.measure()
    given = {each.func: each.args[0] for each in planned if hasattr(each, "func")}
    assert (len(given[bandwidth.constants]), given[waking.found].num_workers) == (threads, processes)


def twin(algorithm, workers, cores):
    sizes = [f"hardware.num_workers={workers}", f"hardware.memory.cores_per_socket={cores}"]
    return [f"algorithm={algorithm}", "hardware=sim_here", "hardware.memory.threads_per_core=1", *sizes, *TINY]


def test_a_simulated_twin_accepts_a_server_for_which_it_has_no_core():
    settings = twin("elastic_averaging", 2, cores=2)
    assert any("2 workers and 1 server share 2 cores" in note for note in checked(*settings)[1])
    done = execution(*settings)
    assert done.failure is None and done.run_s == execution(*twin("elastic_averaging", 2, cores=3)).run_s


def test_workers_that_share_a_core_of_the_twin_compute_more_slowly():
    shared, apart = (execution(*twin("all_reduce", 3, cores), "hardware/compute=fixed") for cores in (2, 3))
    factors = [one.compute_s / other.compute_s for one, other in zip(shared.workers, apart.workers, strict=True)]
    assert factors == pytest.approx([2, 1, 2])


@pytest.mark.slow
def test_kernels_on_one_core_of_the_twin_take_turns():
    one, four = (execution(*twin("hogwild", workers, cores=1), "budget.epochs=400") for workers in (1, 4))
    assert four.metrics["async/staleness_max"] == 0
    assert one.run_s <= four.run_s < 2 * one.run_s  # the same samples on the same core: not 1/4, and not 4 times


@pytest.fixture
def sandbox(monkeypatch):
    def deny(*_):
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "sched_setaffinity", deny)


@pytest.mark.linux("sched_setaffinity")
def test_denied_pinning_is_noted_and_recorded(sandbox):
    assert any(system.UNPINNED in note for note in checked("hardware=cpu", *TINY)[1])
    done = execution("hardware=cpu", "hardware.num_workers=2", *TINY)
    assert done.failure is None and done.facts["pinning"] is None


@pytest.mark.linux("sched_setaffinity")
def test_simulations_run_without_pinning_and_calibration_says_that_it_needs_pinning(sandbox):
    assert execution(*twin("all_reduce", 2, cores=2)).failure is None
    with pytest.raises(UserError, match="needs sched_setaffinity"):
        everything.Calibration()


@pytest.mark.linux("/proc/cpuinfo")
def test_arm_processors_have_different_names(tmp_path, monkeypatch):
    monkeypatch.setattr(system, "CPUINFO", tmp_path / "cpuinfo")
    system.CPUINFO.write_text("processor\t: 0\nCPU implementer\t: 0x41\nCPU part\t: 0xd40\n")
    assert system.processor().endswith(" 0x41 0xd40")


def test_the_open_file_limit_rises_with_the_number_of_workers(monkeypatch):
    limit = {resource.RLIMIT_NOFILE: (1024, 4096)}
    monkeypatch.setattr(resource, "getrlimit", limit.get)
    monkeypatch.setattr(resource, "setrlimit", limit.__setitem__)
    for workers, soft in [(2, 1024), (256, 2560), (1000, 4096)]:
        limits.allow_files_for(workers)
        assert limit[resource.RLIMIT_NOFILE] == (soft, 4096)


def test_gloo_takes_the_first_of_several_network_interfaces():
    assert card._read_interface_address("lo,eth9") == "127.0.0.1"


@pytest.mark.linux("NUMA nodes")
@pytest.mark.parametrize(
    "setting", ["hardware.memory_policy=bind:0", "data=sharded_per_node", "algorithm.sharing=replica_per_node"]
)
def test_a_placement_that_the_system_denies_is_noted_or_refused(machine, setting, monkeypatch):
    machine(4, nodes=2)
    monkeypatch.setattr("hardware.real.machine.may_pin", lambda: True)
    monkeypatch.setattr(placement, "_call_kernel", lambda *_: "unproved: Operation not permitted")
    usual = ["algorithm=hogwild", *TINY, "hardware=cpu", "hardware.num_workers=2"]
    assert not [note for note in checked(*usual, "hardware.strict=true")[1] if "mbind" in note]
    (note,) = (note for note in checked(*usual, setting)[1] if "mbind" in note)
    assert setting in note and "--cap-add SYS_NICE" in note
    with pytest.raises(UserError, match=f"{setting}.*mbind.*hardware.strict=true"):
        checked(*usual, setting, "hardware.strict=true")


@pytest.mark.parametrize(("nodes", "answer"), [(1, "unproved: Operation not permitted"), (2, "")])
def test_a_placement_that_works_or_makes_no_difference_is_not_noted(machine, nodes, answer, monkeypatch):
    machine(4, nodes=nodes)
    monkeypatch.setattr(placement, "_name_architecture", lambda: "x86_64")
    monkeypatch.setattr(placement, "_call_kernel", lambda *_: answer)
    assert setup(*TINY, "hardware=cpu").hardware.check_placement("hardware.memory_policy=interleave") == []
