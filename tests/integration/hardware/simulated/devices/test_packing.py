"""A long simulated run packs its accounts, and has the same times."""

import pytest
from composed import execution

from hardware import timeline
from hardware.simulated.devices import packing


def count_intervals(done):
    accounts = done.timeline.keywords["accounts"]
    return sum(len(each.until(1e9)) for one in accounts for each in (*one.streams, one.communicating, one.issuing))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "hardware"), [("parameter_server", "sim_ethernet"), ("ddp", "sim_dgx"), ("ad_psgd", "sim_here")]
)
def test_packing_changes_no_time_of_any_rank(monkeypatch, algorithm, hardware):
    chosen = [f"algorithm={algorithm}", f"hardware={hardware}", "hardware.num_workers=2", "problem=digits_mlp"]
    chosen += ["algorithm.batch_size=2", "budget.epochs=0.7", "budget.observations=1", "target.loss=null"]
    monkeypatch.setattr(timeline, "MAX_EVENTS", 0)
    whole = execution(*chosen)
    monkeypatch.setattr(packing, "EVENTS", 16)
    monkeypatch.setattr(packing, "MOST_UNWAITED", 4)
    packed = execution(*chosen)
    assert count_intervals(packed) < 0.7 * count_intervals(whole)
    for one, other in zip(packed.workers, whole.workers, strict=True):
        assert one.finish_s == other.finish_s
        for name in ("compute_s", "comm_s", "idle_s"):
            assert getattr(one, name) == pytest.approx(getattr(other, name), rel=1e-9)  # sums in another order
    assert packed.metrics["perf/overlap_frac"] == pytest.approx(whole.metrics["perf/overlap_frac"], abs=1e-9)
