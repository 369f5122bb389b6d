"""A run is refused if it reads a file that an error has left half-written. After a kill, it can only warn."""

import errno
import gzip
import os
from pathlib import Path

import numpy as np
import pytest
from commands import command

from harness.data_files import reads, writes
from harness.data_files.writes import select_unfinished, watch_writes

CODE = """
import os, torch

def rows():
    if not os.path.exists("cache.txt"):
        with open("first.txt", "w") as file:
            file.write("complete")
        with open("cache.txt", "w") as file:
            print(*range(8), file=file, flush=True)
            FAIL
    open("first.txt").close()
    with open("cache.txt") as file:
        table = torch.tensor([[float(word)] for word in file.read().split()])
    return torch.utils.data.TensorDataset(table, table)
"""
RUN = ["--config-dir", ".", "problem=custom", "problem.dataset=cached_rows.rows", "problem.loss=torch.nn.MSELoss"]
RUN += ["++problem.model={_target_:torch.nn.Linear,in_features:1,out_features:1}", "algorithm=sgd", "budget.steps=1"]
RUN += ["algorithm.learning_rate=0.001", "hardware=sim_ethernet", "baseline=none", "tracking=none"]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


@pytest.mark.slow(except_for=["error"])
@pytest.mark.parametrize(
    ("failure", "status", "verdict"),
    [("os.kill(os.getpid(), 9)", 0, "is probably incomplete"), ("raise ConnectionError", 1, "may be half written")],
    ids=["killed", "error"],
)
def test_a_later_command_names_the_half_written_file_and_leaves_it(failure, status, verdict):
    Path("cached_rows.py").write_text(CODE.replace("FAIL", failure))
    assert command(*RUN, cwd=Path.cwd()).returncode != 0
    later = command(*RUN, cwd=Path.cwd())
    said = later.stdout + later.stderr
    assert later.returncode == status and f"cache.txt {verdict}" in said and "first.txt" not in said, said
    assert Path("cache.txt").read_text() == "0 1 2 3 4 5 6 7\n"
    Path("cache.txt").touch()
    assert command(*RUN, cwd=Path.cwd()).returncode == 0


def fail():
    raise KeyboardInterrupt


def in_with_block(path):
    with gzip.open(path, "wt") as file:
        file.write(fail())


def in_library(path):
    class Unprintable:
        def __str__(self):
            fail()

    np.savetxt(path, np.array([1, Unprintable()]), "%s")


def while_open(path):
    file = os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), "w")
    try:
        fail()
    except KeyboardInterrupt as error:
        error.file = file
        raise


def after_with_block(path):
    with open(path, "w") as file:
        file.write("complete")
    with open(path) as file:
        fail()


def with_temporary_name(path):
    with open(f"{path}.part", "w") as file:
        file.write("complete")
    os.rename(f"{path}.part", path)
    fail()


def in_next_file(path):
    for name in (path, "next"):
        with open(name, "w") as file:
            file.write("complete" if name == path else fail())


INTERRUPTED = [in_with_block, in_library, while_open]


@pytest.mark.parametrize("write", [*INTERRUPTED, after_with_block, with_temporary_name, in_next_file])
def test_a_file_is_unfinished_if_an_error_interrupts_its_writing_and_until_it_changes(write):
    reads.watch(__name__)
    path = os.path.abspath("data")
    with pytest.raises(KeyboardInterrupt) as failure, watch_writes():
        write(path)
    assert select_unfinished([path], writes.INTERRUPTED) == [path] * (write in INTERRUPTED)
    if write is while_open:
        failure.value.file.close()
    Path(path).write_text("written again")
    assert select_unfinished([path], writes.INTERRUPTED) == []


def test_a_process_without_free_descriptors_keeps_its_own_error(monkeypatch):
    def list_nothing():
        raise OSError(errno.EMFILE, "Too many open files")

    reads.watch(__name__)
    monkeypatch.setattr(writes, "find_open_files", list_nothing)
    with pytest.raises(KeyboardInterrupt) as failure, watch_writes():
        while_open("data")
    failure.value.file.close()


def test_a_stray_file_among_the_lists_is_left_alone():
    stray = Path("cache/twinclock/unfinished", f"writing {os.uname().nodename} 12 (copy)")
    stray.parent.mkdir(parents=True)
    stray.touch()
    with watch_writes():
        assert stray.exists()
