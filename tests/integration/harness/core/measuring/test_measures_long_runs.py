"""Measures and decisions do not grow with a run's steps, and a folder that cannot hold a run is named at once."""

import errno
import os
from pathlib import Path

import numpy as np
import pytest
from commands import ROOT, python
from composed import execution

from harness.core.checkpoints.counts import Counts
from harness.core.measuring.measures import distributions
from harness.core.measuring.tally import MOST_VALUES, Tally
from harness.errors import UserError
from harness.records.file_system import check_file_system

ON_A_BUCKET = """
import errno, os, runpy, sys

def refuse_appending(event, given):
    if event == "open" and "bucket/" in str(given[0]) and given[2] & os.O_APPEND:
        if os.path.exists(given[0]) and os.path.getsize(given[0]):
            raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP), str(given[0]))

sys.addaudithook(refuse_appending)
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""


def tally(values):
    counted = Tally()
    for value in values.tolist():
        counted.append(value)
    return counted


def test_many_floats_keep_their_statistics_in_a_small_checkpoint():
    values = np.random.default_rng(0).lognormal(size=100_000) * np.linspace(3, 1, 100_000)
    halves = [tally(each) for each in np.split(values, 2)]
    assert len(halves[0].pairs) + len(halves[0].recent) <= 2 * MOST_VALUES
    saved = sum((Counts.of_rank(0, {}, 0, {"norm": each}) for each in halves), Counts()).measures["norm"]
    found = distributions([{"norm": Tally(saved)}])
    assert len(saved) <= MOST_VALUES and found["norm_max"] == values.max()
    assert found["norm_mean"] == pytest.approx(values.mean(), rel=1e-12)
    assert (values <= found["norm_p95"]).mean() == pytest.approx(0.95, abs=0.001)  # two groups of neighbours


def test_many_integers_keep_their_exact_histogram():
    values = np.random.default_rng(0).integers(6000, size=20_000)
    found = distributions([{"staleness": tally(values)}])
    assert found["staleness_hist"] == np.bincount(values).tolist()
    assert found["staleness_p95"] == np.percentile(values, 95, method="inverted_cdf")


def test_a_run_that_cannot_be_replayed_only_counts_its_decisions():
    chosen = ["algorithm=hogwild", "hardware=sim_cpu", "hardware.num_workers=2", "problem=digits_mlp"]
    first = execution(*chosen, "budget.epochs=0.05").interleavings[0]
    assert first.num_claims > 0 and not first.claims and not first.counts


@pytest.mark.parametrize("number", [errno.ENOSYS, errno.ENOSPC])
def test_only_a_full_disk_gets_the_advice_to_free_space(monkeypatch, tmp_path, number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(Path, "replace", fail)
    with pytest.raises(UserError, match=r"runs_dir=.*cannot rename a file") as refusal:
        check_file_system(tmp_path, tmp_path / "run")
    assert ("free disk space" in str(refusal.value)) == (number == errno.ENOSPC)
    assert not [*tmp_path.iterdir()]


def test_a_bucket_that_cannot_append_is_refused_before_training(tmp_path):
    script = tmp_path / "mounted.py"
    script.write_text(ON_A_BUCKET)
    chosen = ["algorithm=all_reduce", "hardware=sim_ethernet", "problem=digits_mlp", "runs_dir=bucket"]
    done = python(str(script), str(ROOT / "run.py"), *chosen, "tracking=files", cwd=tmp_path)
    assert done.returncode and "runs_dir=bucket is on a file system that cannot append" in done.stderr
    assert not [*(tmp_path / "bucket").rglob("manifest.json")]
