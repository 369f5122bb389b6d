"""The files of a comparison are replaced whole or not at all, and its tables show names as they are."""

import os
import resource
import signal
from contextlib import contextmanager

import pytest
from planted_sweeps import Study
from trained_runs import curve, write_trained

import twinclock
from harness.commands.compare import compare, parser
from harness.errors import UserError
from harness.records.record import Record


@pytest.fixture
def runs(tmp_path):
    write_trained(tmp_path / "runs/a", "ddp", curve(2))
    return tmp_path / "runs"


def write(*arguments):
    return compare(parser().parse_args([*map(str, arguments)]))


@contextmanager
def limit_files(size_bytes):
    """Let writes fail as on a full disk."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, handler)


@pytest.mark.parametrize("option", ["--tables", "--csv", "--json", "--html"])
def test_earlier_files_stay_if_the_new_ones_have_no_room(runs, tmp_path, capsys, option):
    def read_files():
        return {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    write(runs, option, tmp_path / "out")
    largest_bytes = max(len(content) for path, content in read_files().items() if runs not in path.parents)
    write_trained(runs / "b", "gossip", curve(3))
    before = read_files()
    with pytest.raises(UserError, match=r"out cannot be written \(File too large\): raise"), limit_files(largest_bytes):
        write(runs, option, tmp_path / "out")
    assert read_files() == before


def test_a_link_and_its_permissions_stay_and_a_pipe_is_written_directly(runs, tmp_path):
    (tmp_path / "table.csv").touch(0o600)
    (tmp_path / "link.csv").symlink_to("table.csv")
    reader, writer = os.pipe()
    write(runs, "--csv", tmp_path / "link.csv", "--json", f"/dev/fd/{writer}")
    os.close(writer)
    with os.fdopen(reader) as pipe:
        assert "ddp" in pipe.read()
    assert "ddp" in (tmp_path / "table.csv").read_text()
    assert (tmp_path / "table.csv").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("name", ["norm[first]", "updates[/s]", "rows[0:100:2]"])
def test_the_name_of_a_curve_is_neither_markup_nor_an_emoji(runs, capsys, name):
    record = Record(runs / "a")
    record.finish(record.summary() | {f"stat/{name}": 1.5}, "finished")
    write(runs, "--metric", f"stat/{name}")
    assert name in capsys.readouterr().out
    assert name in repr(twinclock.compare(runs, metrics=[f"stat/{name}"]))


@pytest.mark.parametrize(("value", "typed"), [(True, "true"), (None, "null")])
def test_the_winners_join_the_ranking_and_have_the_typed_spelling_too(tmp_path, value, typed):
    study = Study(tmp_path)
    study.add("ddp", 0.25, typed={"scaling": value})
    study.add("ddp", 0.5, typed={"scaling": False})
    comparison = study.compare()
    for column in ("winner", "leader", "runner_up", "won_by"):
        assert len(comparison.winners.merge(comparison.to_dataframe(), left_on=column, right_on="algorithm")) == 1
    assert comparison.winners["winner_as_typed"].tolist() == [f"ddp(scaling={typed})"]


def test_an_assertion_writes_the_named_files_and_keeps_its_own_table(tmp_path, monkeypatch):
    def type_in(line):
        return compare(parser().parse_args(line.split()))

    monkeypatch.chdir(tmp_path)
    Study(tmp_path / "before").add("ddp", 0.25)
    Study(tmp_path / "after").add("ddp", 0.5)
    assert type_in("before --json table.json") == 0
    assert type_in("after --assert-within 0.1 table.json --csv failed.csv --json table.json") == 1
    assert type_in("before --assert-within 0.1 table.json --tables paper") == 0
    assert type_in("--assert-equal before after --csv equal.csv") == 0
    for name in ("failed.csv", "paper/table.tex", "equal.csv"):
        assert "ddp" in (tmp_path / name).read_text()
