"""On two CPUs that are one core, as on Colab, a run says how to use the second."""

import pytest
from composed import checked

from hardware.real.cores.topology import Core, Topology

pytestmark = pytest.mark.linux("pinning")
HOGWILD = ["algorithm=hogwild", "problem.synthetic_samples=400", "baseline=none"]
SETTING = "hardware.pin_policy=siblings"
ONE_CORE = Topology((Core((0, 1), 0, 0),))
TWO_CORES = Topology((Core((0, 2), 0, 0), Core((1, 3), 0, 0)))


@pytest.mark.parametrize("hardware", ["hardware=cpu", "hardware=numa2"])
def test_the_only_worker_gets_a_note_whose_setting_uses_both_threads(build_machine, hardware):
    build_machine(ONE_CORE)
    setup, notes = checked(*HOGWILD, hardware)
    (note,) = (note for note in notes if SETTING in note)
    assert setup.num_workers == 1 and "2 hardware threads" in note
    setup, notes = checked(*HOGWILD, hardware, SETTING)
    assert setup.machine._crew.cpus == [(0,), (1,)]
    assert not [note for note in notes if SETTING in note]


@pytest.mark.parametrize(
    ("topology", "quota", "settings"),
    [
        pytest.param(ONE_CORE, None, ["hardware.num_workers=1"], id="one worker was typed"),
        pytest.param(ONE_CORE, None, ["algorithm=sgd"], id="the algorithm is sequential"),
        pytest.param(ONE_CORE, 1.0, [], id="the quota allows no more"),
        pytest.param(TWO_CORES, None, [], id="the run is parallel"),
    ],
)
def test_second_threads_get_no_note_otherwise(build_machine, topology, quota, settings):
    build_machine(topology, quota)
    _, notes = checked(*HOGWILD, "hardware=cpu", *settings)
    assert not [note for note in notes if SETTING in note]
