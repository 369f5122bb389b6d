"""A single worker has the memory of its own socket, unless the user has chosen a policy."""

from operator import attrgetter

import pytest
from composed import config, unchecked
from omegaconf import OmegaConf

from harness.compare.reading.settings import _read_hardware
from harness.runner.build import build_setup


@pytest.mark.parametrize("hardware", ["sim_numa2", "numa2"])
@pytest.mark.parametrize(
    ("overrides", "expected"),
    [
        ("algorithm=hogwild hardware.num_workers=1", "first_touch"),
        ("algorithm=sgd", "first_touch"),
        ("algorithm=hogwild hardware.num_workers=2", "interleave"),
        ("algorithm=hogwild hardware.num_workers=1 {key}=interleave", "interleave"),
    ],
)
def test_one_worker_has_local_memory_by_default(hardware, overrides, expected):
    key = "hardware.memory_policy" if hardware == "numa2" else "hardware.memory.memory_policy"
    run = unchecked(f"hardware={hardware}", *overrides.format(key=key).split())
    assert attrgetter(key)(run) == expected


def test_comparisons_keep_one_worker_on_the_hardware_of_the_others():
    machines = []
    for num_workers in (1, 2):
        settings = config("algorithm=hogwild", "hardware=sim_numa2", f"hardware.num_workers={num_workers}")
        run = build_setup(settings)
        stored = {"hardware": OmegaConf.to_container(settings.hardware, resolve=True)}
        machines.append(_read_hardware({"kind": "simulated", "config": stored, "suited": list(run.suited)}))
    assert machines[0] == machines[1]
