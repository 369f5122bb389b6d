"""The parts of the reference that the code knows. Each replaces a line `<!-- generated: NAME -->` of a page."""

import html
import inspect
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import twinclock
from harness.commands.dispatch import COMMANDS
from harness.commands.run.help_page import description, help_page
from harness.settings.folders import CONF, GROUPS

PUBLIC_API = Path(__file__).parents[2] / "tests/compatibility/public_api.txt"


def commands() -> str:
    """Return the `--help` of every command."""
    with ThreadPoolExecutor() as pool:
        texts = pool.map(_help, COMMANDS)
    return "\n".join(
        f"### twinclock {word}\n{_folded(html.escape(what), text)}"
        for (word, (_, what)), text in zip(COMMANDS.items(), texts, strict=True)
    )


def options() -> str:
    """Return the settings of every run, and every option of every group with its own settings."""
    parts = [
        f"### Settings of {word}\n```text\n{help_page([word, '--help'])}\n```"
        for word in ("budget", "checkpoint", "loader")
    ]
    for group in GROUPS:
        parts.append(f"### {group}")
        for file in sorted((CONF / group).glob("*.yaml")):
            title = f"<code>{file.stem}</code> {html.escape(description(file))}"
            parts.append(_folded(title, help_page([f"{group}={file.stem}", "--help"])))
    return "\n".join(parts)


def interface() -> str:
    """Return autodoc's directives for the public names and their public members."""
    listed = PUBLIC_API.read_text()
    lines = []
    for name in twinclock.__all__:
        value = getattr(twinclock, name)
        if isinstance(value, type):
            members = {each for each in re.findall(rf"^{name}\.(\w+)", listed, re.M) if each in vars(value)}
            option = f"\n   :members: {', '.join(sorted(members))}" if members else ""
            lines.append(f".. autoclass:: twinclock.{name}{option}\n   :show-inheritance:")
        elif inspect.isfunction(value):  # the other names are aliases of types, which the page explains
            lines.append(f".. autofunction:: twinclock.{name}")
    return "```{eval-rst}\n" + "\n\n".join(lines) + "\n```"


def _help(word: str) -> str:
    """Return the help of a command. It runs outside of the clone's root, where it might be `.venv/bin/twinclock`."""
    command = [Path(sys.executable).with_name("twinclock"), word, "--help"]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, cwd=CONF).stdout


def _folded(title: str, text: str) -> str:
    return f"<details><summary>{title}</summary>\n\n````text\n{text.rstrip()}\n````\n\n</details>\n"


PARTS = {"commands": commands, "options": options, "interface": interface}
