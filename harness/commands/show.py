"""Print the whole summary of a run, and the notes that it began with."""

import sys
from argparse import ArgumentParser
from pathlib import Path

from harness.errors import UserError
from harness.records.latest import find_latest_run
from harness.records.record import Record
from harness.settings.folders import shown
from harness.terminal.commands import typed
from harness.terminal.console import Terminal, status_of
from harness.terminal.summary import show


def show_run(folder: Path) -> None:
    """Print the notes and all lines of the summary of the run in a folder.

    Raises:
        UserError: if the folder holds no run, or one that has not finished.
    """
    if not (folder / "manifest.json").is_file():
        fix = f"name the folder that a run printed after `files`, or give a sweep to `{typed('compare')}`"
        raise UserError(f"{folder} has no manifest.json: {fix}")
    record = Record(folder)
    manifest = record.manifest()
    summary = record.summary()
    console = Terminal()
    for note in manifest.get("notices", ()):
        console.say(f"note: {note}")
    status = summary.get("run/status")
    if status != "finished":
        error = f": {summary['run/error']}" if summary.get("run/error") else ""
        raise UserError(f"the run in {shown(folder)} has no summary, since its status is {status}{error}")
    if "script" in manifest.get("config", {}):
        from harness.commands.launch.summary import show as show_script  # noqa: PLC0415 - imports torch

        show_script(console, summary, "", shown(folder), "")
    else:
        show(console, summary.get("run/name", folder.name), summary, shown(folder), "")


def main() -> int:
    """Run the command and return the exit status."""
    parser = ArgumentParser(typed("show"), description=__doc__)
    parser.add_argument("run", nargs="?", metavar="RUN", help="a run's folder (default: the last one begun in runs/)")
    named = parser.parse_args().run
    folder = Path(named).expanduser() if named else find_latest_run(Path.cwd())
    if folder is None:
        raise UserError(f"runs/ has no single run: name a run's folder, as in {typed('show')} runs/sweeps/NAME/JOB")
    show_run(folder)
    return 0


if __name__ == "__main__":
    sys.exit(status_of(main))
