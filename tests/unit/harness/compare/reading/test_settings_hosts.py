"""The number of hosts is a condition of a comparison."""

from pathlib import Path

from trained_runs import curve, write_baseline, write_trained

from harness.compare.plots.scaling import time_speedup
from harness.compare.ranking.rows import RankingTable, tables
from harness.compare.reading.runs import read_runs
from harness.records.record import Record


def compare_on_hosts(folder: Path, workers: tuple[int, int]) -> RankingTable:
    """Return the table of a run of release 0.13 on one host, and of a present one on two."""
    baseline = write_baseline(folder, "sgd", curve(1, 4), kind="real", hardware="torchrun")
    for number, entries in enumerate([{"facts": {"hosts": [{"name": "a"}]}}, {"num_hosts": 2}]):
        common = {"kind": "real", "hardware": "torchrun", "workers": workers[number]}
        Record(write_trained(folder / str(number), "ddp", curve(1, 1 + number), baseline, **common)).amend(entries)
    (table,) = tables(read_runs([folder])[0])
    return table


def test_equal_ranks_on_other_hosts_are_not_averaged(tmp_path: Path) -> None:
    table = compare_on_hosts(tmp_path, (2, 2))
    assert [line.cell.hardware for line in table.lines] == ["torchrun(hosts=1)", "torchrun(hosts=2)"]
    assert table.design.condition_factors == ["host.hosts"]


def test_hosts_that_grow_with_the_workers_give_one_line_of_speedups(tmp_path: Path) -> None:
    figure = time_speedup(compare_on_hosts(tmp_path, (2, 4)))
    assert figure is not None and [2, 4] in [list(trace.x) for trace in figure.data if trace.name == "ddp"]


def test_a_run_without_a_launcher_has_one_host(tmp_path: Path) -> None:
    write_trained(tmp_path / "cpu", "ddp", curve(1), kind="real", hardware="cpu")
    (run,), _ = read_runs([tmp_path])
    assert run.settings["host.hosts"] == 1
