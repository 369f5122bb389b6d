"""A target in the noise of a curve gets a caveat."""

import numpy as np
import pytest
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.budget import space_geometrically
from harness.target import NOISE, NOISY, Target
from harness.terminal.caveats import list_caveats

IN_NOISE = 0.33


def draw_rows(seed, deviation=0.004):
    """Return evaluations whose loss levels off just below `IN_NOISE`, as that of sequential SGD on a9a does."""
    generator = np.random.default_rng(seed)
    rows = []
    for samples in (0, *space_geometrically(1, 0.1, 100_000)):
        loss = 0.326 + 0.367 / (1 + samples / 150) + generator.normal(0, deviation)
        row = {"progress/sample": samples, "progress/update": samples, "progress/epoch": samples / 1000}
        rows.append(row | {"time/run_s": samples / 1000, "train/loss": loss, "eval/accuracy": 1 - loss})
    return rows


@pytest.mark.parametrize(
    "target", [Target(IN_NOISE), Target(None, "eval/accuracy", 1 - IN_NOISE)], ids=["loss", "rising"]
)
def test_a_noisy_crossing_gets_a_caveat_that_proposes_no_number(target):
    curves = [draw_rows(seed) for seed in range(10)]
    noisy = [rows for rows in curves if target.summary(rows).get(NOISE, 0) >= NOISY]
    assert noisy
    for rows in noisy:
        (caveat,) = list_caveats(target.summary(rows))
        assert caveat.fix == "set an easier target.value"
        assert "target/clearer_value" not in target.summary(rows)


def test_a_clear_crossing_has_no_caveat():
    assert not list_caveats(Target(IN_NOISE).summary(draw_rows(0, deviation=0.0)))
    assert not list_caveats(Target(0.45).summary(draw_rows(0)))


def test_a_noisy_baseline_gives_a_smooth_run_the_caveat_until_the_target_is_changed(tmp_path):
    target = Target(IN_NOISE)
    rows = max(map(draw_rows, range(5)), key=lambda rows: target.summary(rows).get(NOISE, 0))
    baseline = write_baseline(tmp_path, "sgd", rows, target=target)
    run = write_trained(tmp_path / "run", "ddp", curve(2), baseline, target)
    assert "lies in the noise" in str(twinclock.load(run))
    assert "lies in the noise" in str(twinclock.compare(tmp_path))
    assert "lies in the noise" not in str(twinclock.compare(tmp_path, target=0.45))
