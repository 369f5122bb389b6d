"""A baseline from another job serves only runs on equal machines."""

from pathlib import Path

import pytest
from trained_runs import curve, write_baseline, write_trained

from harness.commands.sweeps.baseline_jobs import _find_difference
from harness.records.index import RunIndex
from harness.records.record import Record
from harness.runner.baselines.references import Reference, References


@pytest.mark.parametrize(
    ("node", "is_equal"),
    [
        ({"host": {"name": "b"}}, True),
        ({"host": {"cpu": "b"}}, False),
        ({"facts": {"devices": [{"name": "b"}]}}, False),
    ],
)
def test_a_baseline_crosses_hosts_but_no_processors_or_gpus(tmp_path: Path, node: dict, is_equal: bool) -> None:
    baseline = Record(write_baseline(tmp_path, "sgd", curve(1), kind="real"))
    baseline.amend(node | {"created": "2026-01-01T00:00:00+00:00"})
    index = RunIndex(tmp_path)
    index.add("key", baseline)
    run = Record(write_trained(tmp_path / "run", "ddp", curve(1), kind="real"))
    difference = _find_difference(run, References(Reference(baseline.rows(), baseline.summary()), None), index)
    assert not difference if is_equal else "hydra.launcher.constraint" in difference
