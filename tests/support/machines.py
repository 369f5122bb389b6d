"""Lets a test build the machine that it needs, so that its result is the same on a laptop and in a container."""

from collections.abc import Callable
from pathlib import Path

import pytest

from hardware.real.cores.topology import Core, Topology
from harness.environment import limits
from harness.environment.system import allowed_cpus

PERIOD_US = 100_000


@pytest.fixture
def build_machine(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Callable[..., None]:
    """Return a function that gives real hardware its cores and its CPU quota, in the test's process.

    By default, each CPU that the process may use is a fast core of one NUMA node, and there are no limits.
    """

    def build(topology: Topology | None = None, quota: float | None = None) -> None:
        topology = topology or Topology(tuple(Core((cpu,), 0, 0) for cpu in sorted(allowed_cpus())))
        monkeypatch.setattr("hardware.real.machine.read_topology", lambda: topology)
        kernel = tmp_path / "kernel"
        (kernel / "self").mkdir(parents=True, exist_ok=True)
        (kernel / "self/cgroup").write_text("0::/")
        (kernel / "cpu.max").write_text(f"{round(quota * PERIOD_US) if quota else 'max'} {PERIOD_US}")
        monkeypatch.setattr(limits, "PROC", kernel)
        monkeypatch.setattr(limits, "GROUPS", kernel)

    return build
