"""Under a CPU quota, workers are pinned to cores that other containers of the host leave idle."""

import psutil
import pytest
from composed import unchecked

from hardware.real.cores.idle_cores import choose_job_cpus, put_idle_cores_first
from hardware.real.cores.topology import Core, Topology
from harness.environment import busy_cpus

HOST = Topology(tuple(Core((cpu, cpu + 8), node=cpu // 4, socket=cpu // 4) for cpu in range(8)))


@pytest.fixture
def container(monkeypatch):
    """Pretend a host with two sockets of four cores, of which some hardware threads are busy."""

    def pretend(quota, busy=()):
        monkeypatch.setattr(busy_cpus, "allowed_cpus", lambda: set(range(16)))
        monkeypatch.setattr(busy_cpus, "cpu_quota", lambda: quota)
        monkeypatch.setattr(psutil, "cpu_percent", lambda *_, percpu: [100.0 * (cpu in busy) for cpu in range(16)])

    return pretend


def test_jobs_take_idle_cores_then_idle_hardware_threads_then_busy_ones(container, monkeypatch):
    container(None, busy={0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13})
    monkeypatch.setattr("hardware.real.cores.idle_cores.read_topology", lambda: HOST)
    assert choose_job_cpus(16, only_idle=True) == choose_job_cpus(5) == [3, 7, 11, 15, 14]
    assert sorted(choose_job_cpus(32)) == sorted([*range(16)] * 2)


def test_workers_take_the_idle_core_of_each_socket(container, monkeypatch):
    container(2, busy={0, 1, 11, 4, 6, 7})  # 11 is the second thread of core 3
    monkeypatch.setattr("hardware.real.machine.read_topology", lambda: HOST)
    monkeypatch.setattr("hardware.real.machine.may_pin", lambda: True)
    hardware = unchecked("hardware=cpu", "hardware.num_workers=2").hardware
    assert hardware._collect_facts()["pinning"] == [[2], [5]]


def test_containers_that_start_together_begin_at_different_neighboring_cores(container):
    container(2)
    chosen = set()
    for _ in range(64):  # all draws are equal with a probability of 2^-63
        chosen.add(tuple(seat.cpus[0] for seat in put_idle_cores_first(HOST).seats(2, policy="fill")))
    assert chosen == {(0, 1), (2, 3)}


@pytest.mark.parametrize("quota", [None, 16])
def test_a_process_that_may_use_all_its_cores_keeps_their_order(container, quota):
    container(quota, busy={0})
    assert put_idle_cores_first(HOST) == HOST


@pytest.mark.parametrize(
    ("busy", "policy", "cpu"),
    [({0, 9}, "first_touch", 2), (range(4), "first_touch", 4), (range(4), "bind:0", 0), (range(8), "first_touch", 0)],
)
def test_a_single_worker_takes_an_idle_core_without_a_quota(container, monkeypatch, busy, policy, cpu):
    container(None, busy)
    monkeypatch.setattr("hardware.real.machine.read_topology", lambda: HOST)
    monkeypatch.setattr("hardware.real.machine.may_pin", lambda: True)
    hardware = unchecked("hardware=cpu", "hardware.num_workers=1", f"hardware.memory_policy={policy}").hardware
    assert hardware._collect_facts()["pinning"] == [[cpu]]
