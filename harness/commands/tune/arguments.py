"""The command line of `twinclock tune`. It imports nothing heavy until the arguments are checked."""

import argparse
import os
from pathlib import Path
from typing import Any

from harness.commands.tune.folder import continued
from harness.environment.importing import import_without_collecting
from harness.environment.sizes import MOST_SEEDS, PROCESSES, check_on_cores
from harness.errors import require
from harness.records.secret_values import hide_arguments, may_have_secret
from harness.terminal.commands import typed
lazy from harness.commands.tune.command import tune  # imports torch, unlike --help
lazy from harness.compare.reports.export import find_browser  # imports Plotly, unlike --help
lazy from harness.settings.composing import quoted  # imports Hydra, unlike --help
lazy from harness.settings.secret_settings import require_secrets

_EPILOG = """Settings are those of `twinclock run`, and each combination of their comma-separated values is tuned.
resume=FOLDER or resume=last continues a tuning that was interrupted. hydra/launcher=NAME runs the
simulated trials through a launcher of Hydra, and all trials on Slurm. --recipe tunes all_reduce with three global
batches, unless you list others, and adds its option to the folder of --config-dir, or else to ./recipes. See
docs/guides/tune.md."""


def parsed(arguments: list[str]) -> argparse.Namespace:
    """Parse the arguments, and run all checks that do not need torch."""
    about = "Tune the rate and batch of each algorithm and of the sequential baseline, and compare them on fresh seeds."
    parser = argparse.ArgumentParser(typed("tune"), description=about, epilog=_EPILOG, allow_abbrev=False)
    add = parser.add_argument
    add("settings", nargs="*", metavar="KEY=VALUES", help="such as algorithm=ddp,gossip hardware.num_workers=2,8")
    add("--tune", action="append", default=[], metavar="KEY", help="a further number to tune, such as algorithm.period")
    add("--recipe", action="store_true", help="write a problem option that gives all algorithms fair defaults")
    add("--seeds", type=int, default=5, metavar="N", help="fresh seeds of each winner (default: 5)")
    add("--jobs", type=int, metavar="N", help="processes for simulated trials (default: one for each core)")
    add("--json", type=Path, metavar="FILE", help="write the results, best first")
    add("--html", type=Path, metavar="FILE", help="write the report here too")
    add("--figures", type=Path, metavar="FOLDER", help="write each figure of the report as PDF, SVG and PNG")
    add("--config-dir", type=Path, metavar="DIR", help="a folder with your own algorithms, problems or hardware")
    options = parser.parse_intermixed_args(arguments)
    require(1 <= options.seeds <= MOST_SEEDS, "--seeds", f"must lie between 1 and {MOST_SEEDS}", options.seeds)
    require(options.jobs is None or options.jobs >= 1, "--jobs", "must be at least 1", options.jobs)
    check_on_cores(PROCESSES, options.jobs or 1, "--jobs", "lower it")
    for flag, path in (("--json", options.json), ("--html", options.html)):
        if path is not None:
            is_writable = not path.is_dir() and os.access(path if path.exists() else path.parent, os.W_OK)
            require(is_writable, flag, "must name a file in a folder that can be written", str(path))
    if options.figures is not None:
        _check_figures(options.figures)
    return options


def _check_figures(folder: Path) -> None:
    """Refuse --figures before the trials, if the figures could not be written after them."""
    existing = next(path for path in (folder, *folder.absolute().parents) if path.exists())
    is_free = existing.is_dir() and os.access(existing, os.W_OK)
    require(is_free, "--figures", "must name a folder that can be written", str(folder))
    find_browser()


def tuned_as_typed(typed_arguments: list[str]) -> tuple[list[dict[str, Any]], bool]:
    """Run the tuning that a command line asks for; see `command.tune`."""
    arguments, folder = continued(_hide_typed_secrets(typed_arguments))
    options = parsed(arguments)
    import_without_collecting("harness.commands.tune.command")
    require_secrets(arguments)
    return tune(options, arguments, folder)


def _hide_typed_secrets(arguments: list[str]) -> list[str]:
    """Return the arguments without secrets. Those that have none stay as typed, without further quotes."""
    if not any(map(may_have_secret, arguments)):
        return arguments
    return [hide_arguments([quoted(word)])[0] if may_have_secret(word) else word for word in arguments]
