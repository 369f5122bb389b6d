"""The parts of the reference that the code knows. Each replaces a line `<!-- generated: NAME -->` of a page."""

import html
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import option_pages
from environment_variables import SECTIONS
from interface import interface
from markup import anchored, fenced, folded, prose, table

from harness.commands.dispatch import COMMANDS
from harness.settings.folders import CONF


def commands() -> str:
    """Return the `--help` of every command."""
    with ThreadPoolExecutor() as pool:
        texts = pool.map(_help, COMMANDS)
    return "\n".join(
        f"### twinclock {word}\n{folded(html.escape(what), fenced(text))}"
        for (word, (_, what)), text in zip(COMMANDS.items(), texts, strict=True)
    )


def variables() -> str:
    """Return the tables of environment variables."""
    page = "docs/reference/environment"
    parts = []
    for title, rows in SECTIONS.items():
        cells = []
        for names, default, meaning in rows:
            cells.append(["<br>".join(map(anchored, names.split())), prose(default, page), prose(meaning, page)])
        parts += [f"## {title}", table("settings", ["variable", "default", "meaning"], cells)]
    return "\n\n".join(parts)


def _help(word: str) -> str:
    """Return the help of a command. It runs outside of the clone's root, where it might be `.venv/bin/twinclock`."""
    command = [Path(sys.executable).with_name("twinclock"), word, "--help"]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, cwd=CONF).stdout


PARTS = {
    "algorithms": option_pages.algorithms,
    "commands": commands,
    "hardware": option_pages.hardware,
    "interface": interface,
    "options": option_pages.options,
    "problems": option_pages.problems,
    "variables": variables,
}
