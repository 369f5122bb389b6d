"""Runs of version 0.1 are read whole. They were written by

    python run.py -m algorithm=all_reduce problem=digits_mlp hardware=cpu,sim_cpu hardware.num_workers=2 \
        budget.epochs=4 budget.observations=5 target.loss=1.5 tracking=files
"""

from pathlib import Path

import pytest

from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs

OLD = Path(__file__).parent / "runs_of_version_0.1"


def test_runs_of_earlier_versions_fill_every_column_of_the_table():
    runs, skipped = read_runs([OLD])
    ((row,),) = (table.rows for table in tables(runs))
    assert not skipped and [len(run.rows) for run in runs] == [6, 6]
    assert row.name == "all_reduce" and [line.cell.hardware for line in row.lines] == ["cpu", "sim_cpu"]
    speedups = {"time_to_target_speedup", "throughput_speedup"}
    assert set(row.errors) == {"time_per_epoch", "time_to_target", "bytes", *speedups}
    assert sum(row.causes.values()) == pytest.approx(row.errors["time_per_epoch"].signed, abs=1e-9)
    for line in row.lines:
        assert line.time and len(line.speedups) == 3 and line.quantity("bytes")
        assert sum(line.shares.values()) == pytest.approx(1)
