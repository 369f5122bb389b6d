"""Compare runs side by side: twinclock compare RUNS... (see docs/guides/compare.md)."""

import math
import sys
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from harness.compare.ranking.lines import EPOCH
from harness.compare.reading.naming import distinguished
from harness.compare.reading.roles import change_roles
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import Skipped, read_runs, with_readable_rows
from harness.compare.reading.targets import with_stored_targets, with_target
from harness.compare.reports import timelines
from harness.compare.reports.assertions import departures, unequal
from harness.compare.reports.frames import write_tables
from harness.compare.reports.records import read_records, records, require_known, write_csv, write_json
from harness.compare.text.table import show
from harness.environment.importing import rare_full_collections
from harness.environment.whole_files import explain_unwritable, replace_text
from harness.errors import UserError, require
from harness.terminal.commands import typed
from harness.terminal.console import Terminal, status_of
lazy from harness.compare.reports import export  # imports Plotly, which the table must not wait for
lazy from harness.compare.reports.report import html  # imports Plotly, which the table must not wait for
lazy from harness.compare.reports.upload import upload  # imports Plotly and wandb

WITH_HISTORY = ("html", "figures", "tables", "wandb")  # the outputs that read the curves
OUTPUTS = (*WITH_HISTORY, "csv", "json", "timeline")
DESCRIPTION = "Lay runs side by side: which is faster, and why, and was the simulator right? (docs/guides/compare.md)"
EXAMPLES = """examples:
  {command} runs/sweeps/2026-01-31_12-00-00-000000
  {command} runs/2026-01-31/*hogwild* runs/2026-01-31/*sgd* --html report.html
  {command} runs --target 'eval/accuracy>=0.9'
  {command} runs --metric eval/accuracy --role algorithm.learning_rate=condition --figures paper --tables paper
  {command} --assert-equal runs/before runs/after
"""


def write_timeline(runs: Sequence[ComparedRun], path: Path) -> None:
    """Write the timelines of two runs into one file, and print where their steps differ."""
    timelines.write(runs, path, Terminal())


def write_figures(runs: Sequence[ComparedRun], folder: Path, metrics: Sequence[str]) -> None:
    """Write every figure as PDF, SVG and PNG into a folder."""
    export.write_figures(runs, folder, metrics)


def write_html(runs: Sequence[ComparedRun], path: Path, metrics: Sequence[str], skipped: Sequence[Skipped]) -> None:
    """Write the tables and figures as one file that works offline."""
    replace_text(path, html(runs, skipped, metrics))


Write = Callable[[Sequence[ComparedRun], Path], None]


def parser() -> ArgumentParser:
    """Return the parser of the command line, with one option for each output."""
    command = typed("compare")
    examples = EXAMPLES.format(command=command)
    options = ArgumentParser(
        command, description=DESCRIPTION, epilog=examples, formatter_class=RawDescriptionHelpFormatter
    )
    add = options.add_argument
    add("runs", nargs="*", metavar="RUNS", help="folders of runs or sweeps, or patterns (default: runs)")
    add("--html", type=Path, metavar="FILE", help="write tables and figures as one page, to read offline")
    add("--figures", type=Path, metavar="FOLDER", help="write each figure as PDF, SVG and PNG")
    tables_help = "write runs, evaluations and winners as CSV, and the means over seeds as LaTeX and Markdown"
    add("--tables", type=Path, metavar="FOLDER", help=tables_help)
    add("--wandb", action="store_true", help="make the comparison a run on Weights & Biases")
    metric_help = "also show and plot this metric, such as eval/accuracy; may be repeated"
    add("--metric", action="append", default=[], metavar="KEY", help=metric_help)
    role_help = "treat a setting that varies as a method, a condition or a repetition; may be repeated"
    add("--role", action="append", default=[], metavar="SETTING=ROLE", help=role_help)
    target_help = "rank by the time to another target: 'eval/accuracy>=0.9', or a value of the runs' own metric"
    add("--target", metavar="TARGET", help=target_help)
    add("--csv", type=Path, metavar="FILE", help="write the table, a line for each row")
    add("--json", type=Path, metavar="FILE", help="write the table, an object for each row")
    trace_help = "write the timelines of two runs into one file for ui.perfetto.dev, and print where their steps differ"
    add("--timeline", type=Path, metavar="OUT.json.gz", help=trace_help)
    equal_help = "exit with 1 unless losses, samples and bytes of two runs or sweeps are exactly equal"
    add("--assert-equal", nargs=2, metavar=("A", "B"), help=equal_help)
    within_help = "exit with 1 if numbers differ from an earlier table of --json by more than a fraction such as 0.1"
    add("--assert-within", nargs=2, metavar=("FRACTION", "TABLE.json"), help=within_help)
    return options


@rare_full_collections()
def compare(arguments: Namespace) -> int:
    """Write the outputs that the options ask for; return the exit status.

    Raises:
        UserError: if there is nothing to compare, or a file cannot be read or written.
    """
    if arguments.assert_equal:
        rule = "must be left out with --assert-equal, which compares runs as they were recorded"
        require(arguments.target is None, "--target", rule, arguments.target)
        status = _assert_equal(*arguments.assert_equal)
        if _list_outputs(arguments):
            runs, skipped = _prepare_runs(arguments, arguments.assert_equal)
            _write_outputs(arguments, *_select_readable(arguments, runs, skipped))
        return status
    runs, skipped = _prepare_runs(arguments, arguments.runs or ["runs"])
    if arguments.assert_within:
        status = _assert_within(runs, *arguments.assert_within)
        if _list_outputs(arguments):
            _write_outputs(arguments, *_select_readable(arguments, runs, skipped))
        return status
    runs, skipped = _select_readable(arguments, runs, skipped)
    show(runs, skipped, Terminal(), arguments.metric)
    _write_outputs(arguments, runs, skipped)
    return 0 if runs else 1


def _prepare_runs(arguments: Namespace, paths: Sequence[str]) -> tuple[list[ComparedRun], list[Skipped]]:
    """Return the runs in some folders with the roles and the target of the command, and the skipped folders."""
    runs, skipped = read_runs(paths)
    roles = getattr(arguments, "role", None)  # a caller's own Namespace may lack the newer options
    if roles:
        role_by_setting = {setting: role for setting, _, role in (text.partition("=") for text in roles)}
        runs = distinguished(change_roles(runs, role_by_setting, "--role "))  # makes equal labels differ again
    if arguments.target is not None:
        runs, lacking = with_target(runs, arguments.target, "--target ")
        skipped += lacking
    return runs, skipped


def _list_outputs(arguments: Namespace) -> set[str]:
    return {option for option in OUTPUTS if getattr(arguments, option, None)}


def _select_readable(
    arguments: Namespace, runs: list[ComparedRun], skipped: list[Skipped]
) -> tuple[list[ComparedRun], list[Skipped]]:
    """Refuse unknown metrics, and skip the runs whose history is damaged if an output needs it."""
    require_known(arguments.metric, runs, "--metric ")
    if _list_outputs(arguments).isdisjoint(WITH_HISTORY):
        return runs, skipped
    runs, broken = with_readable_rows(runs)
    return runs, skipped + broken


def _write_outputs(arguments: Namespace, runs: Sequence[ComparedRun], skipped: Sequence[Skipped]) -> None:
    """Write the files that the command names, but never the table against which it asserts."""
    outputs: dict[str, Write] = {
        "html": partial(write_html, metrics=arguments.metric, skipped=skipped),
        "csv": partial(write_csv, metrics=arguments.metric),
        "json": partial(write_json, metrics=arguments.metric),
        "figures": partial(write_figures, metrics=arguments.metric),
        "tables": partial(write_tables, metrics=arguments.metric),
        "timeline": write_timeline,
    }
    for option, write in outputs.items():
        path = getattr(arguments, option, None)
        if not runs or path is None:
            continue
        if arguments.assert_within and Path(path).resolve() == Path(arguments.assert_within[1]).resolve():
            print(f"note: --{option} {path} is the table of --assert-within, and stays as it is: name another file")
            continue
        with explain_unwritable(path):
            write(runs, path)
        if option != "timeline":  # `write_timeline` prints a longer line itself
            print(f"wrote {path}")
    if runs and arguments.wandb:
        print(f"W&B: {upload(runs)}")


def _assert_equal(*paths: str) -> int:
    (first, skipped), (second, also_skipped) = (read_runs([path]) for path in paths)
    broken = [f"{folder.directory}: {folder.reason}" for folder in (*skipped, *also_skipped)]
    success = f"exactly equal in losses, samples, updates and bytes: {len(first)} run(s)"
    return _print_verdict([*broken, *unequal(first, second)], success)


def _assert_within(runs: Sequence[ComparedRun], fraction: str, table: str) -> int:
    tolerance = _parse_fraction(fraction)
    try:
        earlier_rows = read_records(Path(table))
    except (OSError, ValueError) as error:
        raise UserError(f"--assert-within: {table} cannot be read ({error}): write it with --json") from error
    rows = records(with_stored_targets(runs, earlier_rows))
    # Where the stored table is ranked by the time per epoch, add rows of that kind to compare with.
    ranked_by_epoch = {row.get("problem") for row in earlier_rows if row.get("ranked_by") == EPOCH}
    if ranked_by_epoch:
        rows += [row for row in records(runs, chooses_targets=False) if row["problem"] in ranked_by_epoch]
    return _print_verdict(departures(rows, earlier_rows, tolerance), f"{len(earlier_rows)} rows within {tolerance:.3g}")


def _parse_fraction(text: str) -> float:
    try:
        fraction = float(text)
    except ValueError:
        fraction = math.nan
    if not 0 <= fraction < math.inf:
        raise UserError(f"--assert-within must begin with a fraction such as 0.1, got {text}")
    return fraction


def _print_verdict(sentences: Iterable[str], success: str) -> int:
    differences = list(sentences)
    print("\n".join(differences) or success)
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(status_of(lambda: compare(parser().parse_args())))
