"""Runs `twinclock launch` on a script in the test's process, and reads the records that it leaves."""

from dataclasses import dataclass
from textwrap import dedent

import pytest

from harness.commands.launch.command import main
from harness.records.record import Record


@dataclass
class Launched:
    """The exit status, the lines of the script's output, the launcher's words, and the records of all runs."""

    status: int
    lines: list[str]
    words: str
    records: list[Record]

    @property
    def summary(self):
        (record,) = self.records
        return record.summary()


@pytest.fixture
def launch(tmp_path, capsys, monkeypatch):
    """Return a function that takes the text of train.py and the words before its name."""
    monkeypatch.chdir(tmp_path)

    def run(text, flags="", name="train.py"):
        (tmp_path / "train.py").write_text(dedent(text))
        before = set(tmp_path.glob("runs/**/manifest.json"))
        status = main([*["tracking=files"] * ("tracking=" not in flags), *flags.split(), name])
        seen, new = capsys.readouterr(), set(tmp_path.glob("runs/**/manifest.json")) - before
        return Launched(status, seen.out.splitlines(), seen.err, [Record(path.parent) for path in sorted(new)])

    return run
