"""The parts of the reference that only the site has. Each replaces a line `<!-- generated: NAME -->` of a page."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import option_pages
from interface import interface
from markup import fence_text, folded

from harness.commands.dispatch import COMMANDS
from harness.settings.folders import CONF


def commands() -> str:
    """Return the `--help` of every command."""
    with ThreadPoolExecutor() as pool:
        texts = pool.map(_read_help, COMMANDS)
    helps = zip(COMMANDS, texts, strict=True)
    return "\n".join(f"### twinclock {word}\n{folded('Its help', fence_text(text))}" for word, text in helps)


def _read_help(word: str) -> str:
    """Return a command's help. It runs outside the clone's root, so that the help never says `.venv/bin/twinclock`."""
    command = [Path(sys.executable).with_name("twinclock"), word, "--help"]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, cwd=CONF).stdout


PARTS = {"commands": commands, "interface": interface, "settings": option_pages.tabulate_common_settings}
