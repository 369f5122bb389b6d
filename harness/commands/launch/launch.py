"""Execute the runs of a script, and leave a record and a W&B run of each."""

import shlex
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime
from math import inf
from pathlib import Path
from typing import Any

from hardware.launcher.common.attempt import ScriptAttempt
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.common.output import OutputClosed
from hardware.launcher.real import run as real
from hardware.launcher.simulated import restarts
from hardware.real.control.signals import deferred
from hardware.simulated.machine import Simulated
from harness.commands.launch import metrics
from harness.commands.launch.setup import ScriptSetup, resized, set_up
from harness.commands.launch.summary import show, show_curve
from harness.compare.reading.runs import read_runs
from harness.compare.text import table
from harness.errors import TwinclockError, UserError, find_remedy
from harness.records.canonical import digest
from harness.records.file_system import check_file_system
from harness.records.index import RunIndex
from harness.records.manifest import RunInfo, manifest
from harness.records.metrics import Row, Summary
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.records.tracking import add_destination
from harness.settings.folders import shown
from harness.terminal.commands import typed
from harness.terminal.console import Terminal


def launch_all(asked: Sequence[LaunchOptions]) -> None:
    """Check all runs, and execute them one by one. Several runs are a sweep, which is compared at its end.

    Raises:
        TwinclockError: if a run fails. A sweep does its other runs first.
        KeyboardInterrupt: once the record of the interrupted run is written.
    """
    now = datetime.now()
    console = Terminal(file=sys.stderr)  # the script has the standard output
    sweep = f"{now:%Y-%m-%d_%H-%M-%S-%f}" if len(asked) > 1 else None
    setups = [set_up(options, sweep) for options in asked]
    if sweep is None:
        (setup,) = setups
        script_name, hardware_name = setup.info.tags[:2]
        folder = f"{now:%H-%M-%S-%f}-{script_name}-{hardware_name}".replace("/", "_")
        _, failure = launch(setup, setup.runs_dir / f"{now:%Y-%m-%d}" / folder, console)
        if failure:
            raise failure
    else:
        _launch_sweep(setups, setups[0].runs_dir / "sweeps" / sweep, console)


def _launch_sweep(setups: Sequence[ScriptSetup], directory: Path, console: Terminal) -> None:
    """Execute runs; each is compared with the first run of its hardware and seed that has a step time."""
    sizes = {(setup.options.hardware, setup.info.num_workers) for setup in setups}
    is_curve = len(sizes) > len({hardware for hardware, _ in sizes})  # some hardware has several numbers of ranks
    baselines: dict[tuple[str, int], Summary] = {}
    finished: list[tuple[str, Summary]] = []
    for number, setup in enumerate(setups):
        key = (setup.options.hardware, setup.options.seed)
        folder = f"{number}-{setup.info.name}".replace("/", "_")
        summary, failure = launch(setup, directory / folder, console, baselines.get(key, {}) if is_curve else None)
        if failure is None:
            finished.append((setup.options.hardware, summary))
            if key not in baselines and summary.get(metrics.STEP):
                baselines[key] = summary
        else:
            console.say(f"{getattr(failure, 'details', '')}{setup.info.name} failed: {failure}")
    if finished and setups[0].tracking.writes_files:
        table.show(read_runs([directory])[0], [], console)
    show_curve(console, finished)
    if finished and setups[0].tracking.writes_files:
        console.say(f"\nfigures: {typed('compare')} {shlex.quote(shown(directory))} --html report.html")
    if failed := len(setups) - len(finished):
        raise TwinclockError(f"{failed} of {len(setups)} runs failed")


def launch(
    setup: ScriptSetup, directory: Path, console: Terminal, baseline: Summary | None = None
) -> tuple[Summary, BaseException | None]:
    """Execute one run, record it in a folder and print its summary; return the summary, and its failure if any.

    Args:
        baseline: the summary to compute a speedup against; {} if this run is its own baseline, None for no speedup.
    """
    info = setup.info
    options = setup.options
    began_s = time.perf_counter()
    record = _begin_run(setup, directory, console)
    attempts = _execute(setup)
    last = attempts[-1]
    with deferred() as interrupts:  # Ctrl-C waits until the results are saved
        if last.num_spawned and last.num_spawned != info.num_workers:  # the script has started its own ranks
            info = _resize_run(setup, last.num_spawned, record)
        rows = metrics.history(attempts, has_values=not options.fake)
        summary = metrics.summary(attempts, rows, options, info.num_workers)
        extra_tags = info.tags[3:]  # ["fake"] or []; the first three name the script, the hardware and the problem
        summary |= info.stamp(extra_tags) | {"time/wall_s": time.perf_counter() - began_s}
        if baseline is not None and last.failure is None:
            summary |= metrics.speedup(summary, baseline or summary, options.scaling)
        outcome = _make_outcome(last, rows, summary, options)
        if record is not None:
            outcome.keep(record)
            RunIndex(setup.runs_dir).add(digest({"script run": info.id}), record)  # a unique key: never overwritten
    if interrupts:
        raise KeyboardInterrupt
    if isinstance(last.failure, OutputClosed):
        raise last.failure
    info = replace(info, folder=directory if record else None, config=add_destination(info.config))
    if record is not None:
        record.amend({"config": info.config})
    with setup.tracking.open(info) as tracker:  # not earlier: the forked ranks would inherit W&B, which scripts may use
        tracker.log(rows)
        outcome.report(tracker, record)
    for note in last.notes:
        console.say(f"note: {note}")
    timeline, timeline_error = _write_timeline(last, options.timeline)
    has_results = len(rows) > 1 or summary.get("predicted/reads")  # row 0 is the start; reads are of fake tensors
    if last.failure is None or has_results:
        show(console, summary, timeline, shown(directory) if record else "", tracker.hint, setup.tracking.label)
    if isinstance(last.failure, KeyboardInterrupt):
        raise last.failure
    return summary, last.failure or timeline_error


def _begin_run(setup: ScriptSetup, directory: Path, console: Terminal) -> Record | None:
    """Print the notices of a run, and start its record if it writes files."""
    record = Record(directory) if setup.tracking.writes_files else None
    for notice in setup.notices:
        console.say(f"note: {notice}")
    if record is not None:
        check_file_system(setup.runs_dir, directory)
        record.start(manifest(setup.info, setup.notices))
    return record


def _resize_run(setup: ScriptSetup, num_ranks: int, record: Record | None) -> RunInfo:
    """Return the identity of a run whose script has started its own ranks, and amend its record."""
    info = resized(setup, num_ranks)
    if record is not None:
        changed = manifest(info, setup.notices)
        record.amend({key: changed[key] for key in ("name", "num_workers", "pair_id", "config")})
    return info


def _execute(setup: ScriptSetup) -> list[ScriptAttempt]:
    """Run the script, and return its attempts: the first execution and any restarts. A failure is returned in them."""
    hardware = setup.hardware
    info = setup.info
    try:
        if not isinstance(hardware, Simulated):
            return real.execute(hardware, setup.options)
        identity = {"run_id": info.id, "name": info.name, "hardware": setup.options.hardware, "clock": info.clock_kind}
        return restarts.execute(hardware, setup.options, identity)
    except (TwinclockError, KeyboardInterrupt) as failure:
        return [ScriptAttempt(failure=failure)]


def _make_outcome(last: ScriptAttempt, rows: list[Row], summary: Summary, options: LaunchOptions) -> Outcome:
    """Return what is recorded of a run. A closed output, as behind `| head`, counts as an interrupt."""
    failure = KeyboardInterrupt(str(last.failure)) if isinstance(last.failure, OutputClosed) else last.failure
    timeline = None if options.timeline == "" else last.timeline
    return Outcome(rows, summary, last.facts, [], failure, timeline, notices=last.notes)


def _write_timeline(last: ScriptAttempt, path: str | None) -> tuple[str, UserError | None]:
    """Write the file of --timeline; return a line about it, and the error if it cannot be written."""
    write: Callable[[Path], Any] | None = last.timeline
    if not path or write is None:
        return "", None
    try:
        written = write(Path(path))
    except OSError as error:
        fix = f"{find_remedy(error)}choose another"
        return "", UserError(f"--timeline {path} cannot be written ({error.strerror}): {fix}")
    part = "" if written.until_s == inf else f", only those that begin before {written.until_s:.6g} s"
    return f"{path}: {written.events} events{part}, for ui.perfetto.dev", None
