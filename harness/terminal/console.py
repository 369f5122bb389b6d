"""The console, and the exit status of all commands but `run.py`. A mistake prints one sentence."""

import os
import sys
from collections.abc import Callable
from typing import Any, override

from rich.console import Console
from rich.text import Text

from harness.environment.hidden import scrubbed
from harness.environment.screen import is_screen
from harness.errors import UserError


class Terminal(Console):
    """The console of all output. It lets the program continue when its output is no longer read, as behind `| head`.

    Users choose many of the names that it prints, so it never reads `[bold]` as markup or `:100:` as an emoji, not even
    in the cells and headers of tables. Styles are given as `Text`.
    """

    @property
    @override
    def is_terminal(self) -> bool:
        return super().is_terminal and is_screen(self.file)

    @override
    def render_str(self, text: str, **options: Any) -> Text:
        options.update(markup=False, emoji=False)
        return super().render_str(text, **options)

    def on_broken_pipe(self) -> None:
        """Stop printing."""
        self.quiet = True
        os.dup2(os.open(os.devnull, os.O_WRONLY), self.file.fileno())  # Python flushes the file again at exit

    def say(self, line: str) -> None:
        """Print a line without wrapping or colours."""
        self.print(line, highlight=False, soft_wrap=True)


def status_of(command: Callable[[], int]) -> int:
    """Run a command and return its exit status: its own, 1 after a mistake, 130 after Ctrl-C."""
    try:
        status = command()
        sys.stdout.flush()
        return status
    except UserError as error:
        print(scrubbed(f"error: {error}"), file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return 130
    except BrokenPipeError:  # the reader has exited, as with `| head`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Python flushes stdout again at exit
        return 141
