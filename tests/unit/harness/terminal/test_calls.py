"""Advice is a shell command on the command line, and names only the settings to change in Python."""

import pytest
from planted_sweeps import Study

import twinclock
from harness.commands.compare import compare, parser
from harness.records.record import Record
from harness.terminal.calls import TRY, TUNE, advise_python_caller, find_changes
from harness.terminal.caveats import Caveat, store_caveats_
from harness.terminal.console import Terminal
from harness.terminal.speedup import FAIR
from harness.terminal.summary import show

TYPED = ["problem.model=objects/model.pt", "algorithm=gossip", "algorithm.period=2"]
TRY_COMMAND = f"twinclock run {TYPED[0]} algorithm=sgd"
TUNE_COMMAND = f"twinclock tune {' '.join(TYPED)}"


def write_slow_run(folder, has_changes=True):
    record = Record(Study(folder).add("gossip", 2.0))
    summary = record.summary() | {"speedup/command": TRY_COMMAND, "speedup/tune_command": TUNE_COMMAND}
    if has_changes:
        summary[TRY] = find_changes(TYPED, [TYPED[0], "algorithm=sgd"])
        summary[TUNE] = find_changes([*TYPED, "budget.epochs=3"], TYPED)
    with advise_python_caller():  # as in the process of `twinclock.run`
        store_caveats_(summary, [Caveat("unfair", "the rate is too low", FAIR + TUNE_COMMAND)])
    record.finish(summary, "finished")
    return record


def test_python_gets_the_changes_and_the_command_line_the_commands_of_one_run(tmp_path, capsys):
    record = write_slow_run(tmp_path)
    result = twinclock.load(record.directory)
    assert 'twinclock.run with the same arguments and "algorithm=sgd", but without algorithm.period' in str(result)
    comparison = twinclock.compare(result)
    for text in (str(result), str(comparison), str(comparison.answers), comparison.to_html()):
        assert "twinclock.tune with the same arguments, but without budget.epochs" in text
        assert "model.pt" not in text

    assert TUNE_COMMAND in result.summary["run/warning"]
    show(Terminal(), "run", result.summary, "", "")
    compare(parser().parse_args([str(record.directory)]))
    printed = capsys.readouterr().out
    assert TRY_COMMAND in printed and printed.count(TUNE_COMMAND) == 2 and "twinclock.tune" not in printed


@pytest.mark.parametrize("has_changes", [True, False])
def test_a_comparison_in_python_has_no_command_in_a_warning_of_any_release(tmp_path, has_changes):
    write_slow_run(tmp_path, has_changes)
    assert f"{FAIR}twinclock.tune with the same arguments" in str(twinclock.compare(tmp_path))
