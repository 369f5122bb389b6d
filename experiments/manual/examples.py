"""The examples of a page: a block of `twinclock` commands, a block with their output, and pictures of their report."""

import glob
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

EXAMPLE = re.compile(  # its groups are the commands, their output, and the links of the pictures that follow
    r"^```sh\n((?:twinclock|python run.py|make run) [^`]*)\n```\n```text\n([^`]*)```\n((?:!\[.*\)\n|\n)*)", re.M
)
FILE = re.compile(r"^`(my_study/\S+)`\n```\w+\n(.*?)```", re.M | re.S)  # a file's name, and the code block below it
LABEL = re.compile(r"  (\S+(?: \S+)*?)  ")  # the label with which a line of a summary begins
MAKEFILE = Path(__file__).parents[2] / "Makefile"
CUT = ", ..."  # A page ends a line of speedup with this in place of the baseline's long name.


class Example(NamedTuple):
    """One or more commands of a page.

    Args:
        commands: as they stand in the page.
        shown: the part of the last command's output that the page shows.
        pictures: the pictures that follow the output, relative to the page.
    """

    commands: str
    shown: str
    pictures: list[str]

    @property
    def is_lecture(self) -> bool:
        """Whether the command gives a lecture, which draws a picture of its own."""
        return self.commands.startswith("twinclock lecture")

    @property
    def kind(self) -> str:
        """`plan` for the planner, `virtual` if it uses simulated hardware and no other, otherwise `real`."""
        if self.commands.startswith("twinclock plan"):
            return "plan"
        is_simulated = "sim_" in self.commands or self.is_lecture  # the manual shows only simulated lectures
        return "virtual" if is_simulated and not re.search(r"\bhardware=(?!sim_)", self.commands) else "real"

    def arguments(self, folder: Path) -> Iterator[list[str]]:
        """Yield the arguments that a shell in this folder would pass to `twinclock`, for each command in turn."""
        for line in self.commands.replace("\\\n", "").splitlines():
            if line.startswith("make test"):
                continue
            if line.startswith("make run"):
                (settings,) = re.findall(r"^ARGS \?= (.+)", MAKEFILE.read_text(encoding="utf-8"), re.M)
                line = f"twinclock run {settings}"
            words = shlex.split(line.replace("python run.py", "twinclock run"), comments=True)[1:]  # drops `twinclock`
            arguments: list[str] = []
            for word in words:  # a pattern that matches no file stays as it is
                arguments += sorted(glob.glob(word, root_dir=folder)) or [word]
            yield arguments

    def excerpt(self, output: str) -> str:
        """Return the lines of an output that correspond to those of the page.

        A paragraph is found by its first word. A summary keeps the lines whose labels the page has, and a table as many
        lines as the page has.

        Raises:
            ValueError: if the output lacks a paragraph of the page.
        """
        if CUT in self.shown:
            output = re.sub(r", against .*", CUT, output)
        paragraphs = [_excerpt_paragraph(paragraph.splitlines(), output) for paragraph in self.shown.split("\n\n")]
        return "\n\n".join(paragraphs) + "\n"


def examples(page: str) -> list[Example]:
    """Return the examples in the text of a page, in their order."""
    return [Example(typed, shown, re.findall(r"\]\((.*)\)", images)) for typed, shown, images in EXAMPLE.findall(page)]


def write_files(page: str, folder: Path) -> None:
    """Write the files that the reader of a page is asked to write."""
    for name, text in FILE.findall(page):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, encoding="utf-8")


def _excerpt_paragraph(shown: list[str], output: str) -> str:
    """Return the lines of the output that correspond to one paragraph of the page."""
    word = shown[0].split()[0]
    match = re.search(rf"^ *{re.escape(word)}(?: .*)?$(?:\n.+)*", output, re.M)  # from that word to the next blank line
    if match is None:
        raise ValueError(f"no line of this output begins with {word}:\n{output}")
    heading, *body = (line.rstrip() for line in match[0].splitlines())
    labels = {_read_label(line) for line in shown[1:]}
    if None in labels:  # it is a table, and not a summary
        return "\n".join([heading, *body[: len(shown) - 1]])
    return "\n".join([heading, *(line for line in body if _read_label(line) in labels)])


def _read_label(line: str) -> str | None:
    return match[1] if (match := LABEL.match(line)) else None
