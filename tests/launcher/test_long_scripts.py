"""A simulated script keeps neither the work of all its steps nor the intervals of all its operators."""

import pytest

from hardware.launcher.simulated.ranks import proxy
from hardware.simulated.devices import packing
from hardware.simulated.execution import simulation

STEPS = 120
SCRIPT = f"""
    import time, torch, torch.distributed as dist
    dist.init_process_group("gloo")
    weights = torch.ones(64, 64)
    weights.grad = torch.zeros(64, 64)
    optimizer = torch.optim.SGD([weights])
    for step in range(-60, {STEPS} + 60):
        work = dist.all_reduce(weights.grad, async_op=True)
        weights @ weights
        work.wait()
        optimizer.step() if 0 <= step < {STEPS} else time.sleep(1e-3)
"""


@pytest.mark.slow
@pytest.mark.parametrize("hardware", ["sim_ethernet", "sim_dgx"])
def test_a_long_script_keeps_its_results_with_little_history(launch, monkeypatch, hardware):
    on_step = proxy.Proxy._on_step
    sizes = []

    def count_kept(self):
        on_step(self)
        pending = sum(not end.happened for end, _ in self.steps)
        sizes.append(pending + len(self._device.account.communicating.until(float("inf"))))

    def measure():
        summary = launch(SCRIPT, f"--hardware {hardware} --num-workers 2").summary
        return {key: value for key, value in summary.items() if key.startswith(("perf/", "comm/"))}, sizes[-1]

    monkeypatch.setattr(proxy.Proxy, "_on_step", count_kept)
    whole, whole_size = measure()
    monkeypatch.setattr(simulation, "events_kept", lambda num_workers: 8)
    monkeypatch.setattr(packing, "EVENTS", 8)
    monkeypatch.setattr(proxy, "STEPS_AHEAD", 4)
    packed, packed_size = measure()
    assert packed == pytest.approx(whole, rel=1e-6, abs=1e-9) and whole["perf/comm_frac"] > 0
    assert packed_size < 90 and whole_size >= STEPS  # the 60 exchanges before the first step stay
