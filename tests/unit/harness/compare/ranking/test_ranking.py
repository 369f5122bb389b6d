"""The ranked table as data."""

import pytest
from run_folders import write_run

from harness.compare.ranking.lines import SPEEDUPS, TARGET
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs


def rows(folder):
    (table,) = tables(read_runs([folder])[0])
    return table.rows


def reached(time_s, **more):
    return {"target__value": 0.33, "target__reached": True, "target__time_s": time_s, **more}


def missed(run_s, **more):
    return {"target__value": 0.33, "target__reached": False, "time__run_s": run_s, **more}


def test_missed_targets_count_as_bounds_and_are_never_averaged(tmp_path):
    for seed, found in enumerate((reached(2.0), reached(8.0), missed(3.0))):
        write_run(tmp_path / f"some {seed}", algorithm="some", seed=seed, **found)
        write_run(tmp_path / f"none {seed}", algorithm="none", seed=seed, **missed(3.0 + seed))
        write_run(tmp_path / f"all {seed}", algorithm="all", seed=seed, **reached(50.0))
    found = {row.name: row.real for row in rows(tmp_path)}
    assert list(found) == ["all", "some", "none"]  # however slow, who always reaches it comes first
    assert found["some"].time.value == pytest.approx(4.0) and found["some"].reached == "2 of 3 seeds"
    assert found["none"].time is None and found["none"].missed_s == 3.0
    assert [found[name].reach.reached for name in ("all", "some", "none")] == [True, False, False]


def test_speedup_is_throughput_times_statistical_efficiency_over_pooled_seeds(tmp_path):
    factors = ((1.7, 0.9), (1.1, 0.7), (2.9, 1.3))
    for seed, (throughput, statistical) in enumerate(factors):
        speedups = {"speedup__throughput": throughput, "stat__efficiency_ratio": statistical}
        speedups["speedup__time_to_target"] = throughput * statistical
        write_run(tmp_path / str(seed), seed=seed, **reached(1.0), **speedups)
    write_run(tmp_path / "missed", seed=3, **missed(1.0), speedup__throughput=99.0)
    (row,) = rows(tmp_path)
    whole, throughput, statistical = (row.real.speedups[name].value for name in SPEEDUPS)
    assert whole == pytest.approx(throughput * statistical, rel=1e-9) and throughput < 3


def test_real_and_simulated_runs_are_ranked_separately(tmp_path):
    for name, real, simulated in (("a", 2.0, 0.4), ("b", 3.0, 0.3)):
        write_run(tmp_path / name, algorithm=name, **reached(real))
        write_run(tmp_path / f"{name} too", "simulated", algorithm=name, **reached(simulated))
    write_run(tmp_path / "c", "simulated", algorithm="c", **reached(0.1))
    ranks = {row.name: [line.rank for line in row.lines] for row in rows(tmp_path)}
    assert list(ranks) == ["a", "b", "c"] and ranks == {"a": [1, 3], "b": [2, 2], "c": [1]}


def test_a_cell_with_several_twins_has_one_rank(tmp_path):
    for name, time_s in (("fast", 1.0), ("slow", 2.0)):
        write_run(tmp_path / name, algorithm=name, hardware="gpus", **reached(time_s))
        for machine in ("dgx", "ethernet"):
            write_run(tmp_path / f"{name} {machine}", "simulated", algorithm=name, hardware=machine, **reached(1.0))
    assert [(row.name, row.real.rank) for row in rows(tmp_path)] == [("fast", 1), ("fast", 1), ("slow", 2), ("slow", 2)]


def test_problems_have_tables_of_their_own(tmp_path):
    for seed in (0, 1):
        write_run(tmp_path / str(seed), config={"problem": {"seed": seed}}, **reached(1.0))
    found = tables(read_runs([tmp_path])[0])
    assert [(table.problem, table.key) for table in found] == [
        ("logistic_regression(seed=0)", TARGET),
        ("logistic_regression(seed=1)", TARGET),
    ]


def test_simulated_cells_outside_the_measured_worker_counts_are_marked(tmp_path):
    for workers in (1, 4):
        write_run(tmp_path / f"real {workers}", workers=workers, **reached(1.0))
    for workers in (1, 2, 4, 8):
        write_run(tmp_path / f"simulated {workers}", "simulated", workers=workers, **reached(1.0 + workers / 10))
    found = {row.lines[0].cell.num_workers: row.nearest for row in rows(tmp_path)}
    assert found[1] is None and found[4] is None
    assert found[2].is_inside and not found[8].is_inside and found[8].num_workers == 4
    assert found[8].error.signed == pytest.approx(0.4)


def test_without_a_target_runs_are_ranked_by_time_per_epoch(tmp_path):
    for name, time_s in (("slow", 2.0), ("fast", 1.0)):
        write_run(tmp_path / name, algorithm=name, perf__time_per_epoch_s=time_s)
    assert [row.name for row in rows(tmp_path)] == ["fast", "slow"]


def test_a_target_met_by_the_initial_model_takes_no_time(tmp_path):
    write_run(tmp_path / "run", **reached(0.0))
    (row,) = rows(tmp_path)
    assert row.real.time.value == 0


def test_primitives_are_rows_of_their_own(tmp_path):
    for kind, time_s in (("real", 1e-5), ("simulated", 2e-5)):
        times = {f"primitives__push__{size}_bytes__sync_s_max": time_s for size in (1024, 4)}
        write_run(tmp_path / kind, kind, algorithm="primitives", **times)
    found = [(row.name, row.error.signed) for row in rows(tmp_path)]
    assert found == [("push 4 bytes", pytest.approx(1.0)), ("push 1024 bytes", pytest.approx(1.0))]
