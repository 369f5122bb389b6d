"""Give a lecture: python -m experiments.lectures NAME [key=value ...]; without a name, list them."""

import ast
import shlex
import sys
from importlib import import_module
from pathlib import Path

from harness.errors import UserError
from harness.terminal.commands import typed
from harness.terminal.console import status_of
lazy from experiments.lectures.lecture import new_folder, rows, where  # a list needs no libraries
lazy from experiments.pictures import publish

_NOT_LECTURES = ("lecture", "__init__", "__main__")
NAMES = sorted(path.stem for path in Path(__file__).parent.glob("*.py") if path.stem not in _NOT_LECTURES)


def title(name: str) -> str:
    """Return the first sentence of a lecture's file."""
    return _read_paragraphs(name)[0]


def _read_paragraphs(name: str) -> list[str]:
    """Return the paragraphs of a lecture's docstring, without importing its file."""
    text = (Path(__file__).parent / f"{name}.py").read_text(encoding="utf-8")
    docstring = str(ast.get_docstring(ast.parse(text)))
    return [paragraph.replace("\n", " ") for paragraph in docstring.split("\n\n")]


def _describe_method(name: str, settings: list[str]) -> list[str]:
    """Return the paragraphs below a lecture's picture: its background, and the command that made it."""
    command = f"This command made the runs: twinclock lecture {shlex.join([name, *settings])}"
    if settings:
        command += "\nThe lesson and the picture have these settings, but this method describes the default ones."
    return [*_read_paragraphs(name)[1:], command]


def listed() -> str:
    """Return the title of each lecture, and how to give one."""
    lines = [f"  {name:<16}{title(name)}" for name in NAMES]
    return "\n".join([f"{typed('lecture')} NAME [key=value ...]", "", *lines])


def give(name: str, settings: list[str]) -> int:
    """Run a lecture's sweep, draw its picture and print what it shows; return the exit status.

    Raises:
        UserError: if there is no such lecture, or no run finished.
    """
    if name not in NAMES:
        raise UserError(f"{name} is not a lecture: use one of {', '.join(NAMES)}")
    lecture = import_module(f"{__package__}.{name}").LECTURE
    folder = new_folder(name)
    status = lecture.run(folder, settings)
    if not folder.exists():  # the sweep has written nothing
        return status
    finished = rows(folder)
    shown = where(finished, "time/clock", "wall") or finished  # the real runs, or all if none is real
    words = lecture.words(shown)
    if len(shown) < len(finished):
        words += "\nThe simulated runs are left out, since real and virtual times have no mean."
    files = publish(lecture.draw(shown), title(name), words, folder / "picture", _describe_method(name, settings))
    print(f"\n{words}\npicture: {', '.join(map(str, files))}")
    return status


def main(arguments: list[str]) -> int:
    """Run the command; return the exit status."""
    if arguments and arguments[0] not in ("-h", "--help"):
        return give(arguments[0], arguments[1:])
    print(listed())
    return 0


if __name__ == "__main__":
    sys.exit(status_of(lambda: main(sys.argv[1:])))
