"""Give a lecture: python -m experiments.lectures NAME [key=value ...]; without a name, list them."""

import ast
import sys
from importlib import import_module
from pathlib import Path

from harness.errors import UserError
from harness.terminal.commands import typed
from harness.terminal.console import status_of

NAMES = sorted(
    path.stem for path in Path(__file__).parent.glob("*.py") if path.stem not in ("lecture", "__init__", "__main__")
)


def title(name: str) -> str:
    """Return the first sentence of a lecture's file, without importing it."""
    text = (Path(__file__).parent / f"{name}.py").read_text(encoding="utf-8")
    return str(ast.get_docstring(ast.parse(text))).splitlines()[0]


def listed() -> str:
    """Return the title of each lecture, and how to give one."""
    lines = [f"  {name:<16}{title(name)}" for name in NAMES]
    return "\n".join([f"{typed('lecture')} NAME [key=value ...]", "", *lines])


def give(name: str, settings: list[str]) -> int:
    """Run a lecture's sweep, draw its picture and print what it shows; return the exit status.

    Raises:
        UserError: if there is no such lecture, or no run finished.
    """
    from experiments.lectures.lecture import new_folder, rows  # noqa: PLC0415 - a list of lectures needs no libraries
    from experiments.pictures import publish  # noqa: PLC0415

    if name not in NAMES:
        raise UserError(f"{name} is not a lecture: use one of {', '.join(NAMES)}")
    lecture, folder = import_module(f"{__package__}.{name}").LECTURE, new_folder(name)
    status = lecture.run(folder, settings)
    if not folder.exists():
        return status
    found = rows(folder)
    words = lecture.words(found)
    files = publish(lecture.draw(found), title(name), words, folder / "picture")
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
