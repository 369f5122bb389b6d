"""A single worker has the memory of its own socket, unless the user has chosen a policy."""

from operator import attrgetter

import pytest
from composed import unchecked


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
