"""Print the whole summary of a run and its notes, or how far a run or a sweep is and its results so far."""

import sys
from argparse import ArgumentParser
from pathlib import Path

from harness.commands.show.run_state import MAYBE_RUNNING, RUNNING, describe_state, list_progress
from harness.errors import UserError
from harness.records.latest import find_latest_run
from harness.records.record import Record
from harness.settings.folders import shown
from harness.terminal.commands import typed
from harness.terminal.console import Terminal, status_of
from harness.terminal.summary import show, show_lines
lazy from harness.commands.launch.summary import show as show_script  # imports torch
lazy from harness.commands.show.sweep import show_sweep  # imports Hydra and the comparison


def show_run(folder: Path) -> int:
    """Print the notes of the run in a folder, and all lines of its summary or, if it has none, how far it is.

    Returns:
        the exit status, which is 1 if the run has ended without finishing.

    Raises:
        UserError: if the folder holds no run.
    """
    if not (folder / "manifest.json").is_file():
        fix = f"name the folder of a run or a sweep, or give other folders to `{typed('compare')}`"
        raise UserError(f"{folder} has no manifest.json: {fix}")
    record = Record(folder)
    manifest = record.manifest()
    state = describe_state(record)
    summary = record.summary()
    console = Terminal()
    for note in manifest.get("notices", ()):
        console.say(f"note: {note}")
    if state != "finished":
        status = ": ".join(filter(None, [state, summary.get("run/error")]))
        lines = [("status", status), *list_progress(record), ("files", shown(folder))]
        show_lines(console, summary.get("run/name", folder.name), lines)
    elif "script" in manifest.get("config", {}):
        show_script(console, summary, "", shown(folder), "")
    else:
        show(console, summary.get("run/name", folder.name), summary, shown(folder), "")
    return 0 if state in ("finished", RUNNING, MAYBE_RUNNING) else 1


def main() -> int:
    """Run the command and return the exit status."""
    parser = ArgumentParser(typed("show"), description=__doc__)
    parser.add_argument("run", nargs="?", metavar="RUN", help="a run's or sweep's folder (default: the last in runs/)")
    typed_folder = parser.parse_args().run
    folder = Path(typed_folder).expanduser() if typed_folder else find_latest_run(Path.cwd())
    if folder is None:
        raise UserError(f"runs/ has no run or sweep: name the folder of one, as in {typed('show')} other/sweeps/NAME")
    if (folder / "sweep.json").is_file():
        show_sweep(folder)
        return 0
    return show_run(folder)


if __name__ == "__main__":
    sys.exit(status_of(main))
