"""What the machine, the shell and control groups leave, as Linux shows it on hosts and in containers."""

import resource
from functools import partial
from types import SimpleNamespace

import psutil
import pytest
import torch

from hardware.real.cores.topology import Core, Topology
from harness.environment import limits
from harness.environment.system import OFF_LINUX

GROUPS = {  # /proc/self/cgroup, files below /sys/fs/cgroup, CPUs, bytes allowed, bytes free
    "none": ("0::/", {"cgroup.procs": ""}, None, None, 8_000_000 * 1024),
    "unlimited": ("0::/", {"cpu.max": "max 100000", "memory.max": "max"}, None, None, 8_000_000 * 1024),
    "docker": (
        "0::/",
        {"cpu.max": "200000 100000", "memory.max": "5000", "memory.current": "3000"},
        2,
        5000,
        2000,
    ),
    "groups around the process": (
        "0::/job/step",
        {
            "job/cpu.max": "150000 100000",
            "job/step/cpu.max": "max 100000",
            "job/memory.max": "5000",
            "job/memory.current": "3000",
            "job/memory.stat": "anon 7\ninactive_file 500",
            "job/step/memory.max": "max",
            "job/step/memory.current": "10",
        },
        1.5,
        5000,
        2500,
    ),
    "a container that sees itself at the top": (
        "0::/docker/4f2a",
        {"cpu.max": "50000 100000", "memory.max": "5000", "memory.current": "3000"},
        0.5,
        5000,
        2000,
    ),
    "version 1": (
        "4:memory:/pod\n3:cpu,cpuacct:/pod\n1:name=systemd:/pod",
        {
            "cpu,cpuacct/pod/cpu.cfs_quota_us": "400000",
            "cpu,cpuacct/pod/cpu.cfs_period_us": "100000",
            "memory/memory.limit_in_bytes": "9223372036854771712",
            "memory/pod/memory.limit_in_bytes": "5000",
            "memory/pod/memory.usage_in_bytes": "3000",
        },
        4,
        5000,
        2000,
    ),
    "cached files, but not shared memory, are free": (
        "0::/",
        {
            "memory.max": "5000",
            "memory.current": "5000",
            "memory.stat": "anon 300\nfile 4600\nshmem 600\ninactive_file 500\nactive_file 3500\nslab_reclaimable 100",
        },
        None,
        5000,
        4100,
    ),
    "cached files of subgroups in version 1": (
        "4:memory:/",
        {
            "memory/memory.limit_in_bytes": "5000",
            "memory/memory.usage_in_bytes": "5000",
            "memory/memory.stat": "inactive_file 1\nactive_file 2\ntotal_inactive_file 500\ntotal_active_file 3500",
        },
        None,
        5000,
        4000,
    ),
    "version 1 without limits": (
        "3:cpu:/\n2:memory:/",
        {
            "cpu/cpu.cfs_quota_us": "-1",
            "cpu/cpu.cfs_period_us": "100000",
            "memory/memory.limit_in_bytes": "9223372036854771712",
        },
        None,
        None,
        8_000_000 * 1024,
    ),
}


@pytest.fixture
def kernel(tmp_path, monkeypatch):
    """A machine whose kernel's files are ours: 8 GB are free, and no limit is set."""
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(available=8_000_000 * 1024))
    write(tmp_path / "proc/self/status", "Name: python\nVmSize: 1000000 kB")
    monkeypatch.setattr(limits, "PROC", tmp_path / "proc")
    monkeypatch.setattr(limits, "GROUPS", tmp_path / "groups")
    monkeypatch.setattr(resource, "getrlimit", lambda _: (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    return tmp_path


def write(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"{text}\n")


@pytest.mark.parametrize("case", GROUPS)
def test_cgroup_limits_are_read(kernel, case):
    own, files, cpus, allowed, free = GROUPS[case]
    write(kernel / "proc/self/cgroup", own)
    for name, text in files.items():
        write(kernel / "groups" / name, text)
    assert (limits.cpu_quota(), limits.memory_limit(), limits.free_bytes()) == (cpus, allowed, free)


def test_free_memory_respects_the_address_space_limit_of_the_shell(kernel, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (3_000_000 * 1024, resource.RLIM_INFINITY))
    assert limits.free_bytes() == 2_000_000 * 1024


def test_the_default_number_of_workers_follows_the_cpu_quota(build_machine):
    from composed import setup

    build_machine(Topology(tuple(Core((cpu,), 0, 0) for cpu in range(4))), quota=1.5)
    assert setup("hardware=cpu").hardware.workers_offered == 1
    notices = setup("hardware=cpu", "hardware.num_workers=2").hardware.check()
    (notice,) = (each for each in notices if OFF_LINUX not in each)
    assert "hardware.num_workers=2" in notice and "1.5 CPUs" in notice


@pytest.mark.parametrize(("quota", "chosen", "threads"), [(0.5, "", 1), (1.5, "", 1), (1.5, "3", 3), (None, "", 3)])
def test_the_threads_of_torch_follow_the_cpu_quota(build_machine, monkeypatch, request, quota, chosen, threads):
    from composed import unchecked

    request.addfinalizer(partial(torch.set_num_threads, torch.get_num_threads()))
    torch.set_num_threads(3)
    monkeypatch.setenv("OMP_NUM_THREADS", chosen)
    build_machine(quota=quota)
    unchecked("hardware=cpu")
    assert torch.get_num_threads() == threads
