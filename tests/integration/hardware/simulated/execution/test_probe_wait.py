"""A simulated synchronous run until its target ends at the deciding probe, however fast its workers are."""

import json

import pytest

from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.engine import Engine
from hardware.simulated.execution.probe_wait import ProbeWait
from tests.combinations.runs import run_in_this_process

COMMON = ["problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=4", "target.loss=1.5"]
COMMON += ["baseline=none", "tracking=files", "budget.observations=4"]
UNEVEN = ["hardware.stragglers={0:3.0}", "hardware.compute.jitter=exponential"]


@pytest.mark.parametrize("algorithm", ["all_reduce", "local_sgd", "gossip"])
def test_a_straggler_moves_neither_the_last_step_nor_the_time_of_the_crossing(tmp_path, algorithm):
    overrides = [f"algorithm={algorithm}", *COMMON]
    even = run_in_this_process([*overrides, "budget.until_target=true"], tmp_path)
    uneven = run_in_this_process([*overrides, *UNEVEN, "budget.until_target=true"], tmp_path)
    last_probe = json.loads((uneven.folder / "probes.jsonl").read_text().splitlines()[-1])
    for key in ("progress/update", "train/loss"):
        assert uneven.summary[key] == even.summary[key] == last_probe[key]
    longer = run_in_this_process([*overrides, *UNEVEN, f"budget.steps={last_probe['progress/update'] + 5}"], tmp_path)
    # SimPy adds delays to its own time, which rounds differently if it has stopped at other times.
    assert uneven.summary["target/time_s"] == pytest.approx(longer.summary["target/time_s"], rel=1e-12)


def test_a_worker_goes_on_if_another_needs_it_to_reach_the_probe():
    engine = Engine()
    probe_wait = ProbeWait(engine, num_workers=2)
    message = Signal()

    def run_ahead():
        probe_wait.count_arrival(2)
        probe_wait.wait(2, lambda: False)
        engine.happen(message)

    engine.spawn(0, "rank 0", run_ahead, 0.0)
    engine.spawn(1, "rank 1", lambda: engine.wait(message, "a message"), 0.0)
    engine.run(lambda: None)
    assert message.at_s == 0.0
