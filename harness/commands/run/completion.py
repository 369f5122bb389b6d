"""Adapts Hydra's tab completion, which knows no subcommands, to `twinclock run`.

`eval "$(twinclock run -sc install=bash)"` installs it. The shell then calls `twinclock -sc query=bash`, with the line
so far in the variable COMP_LINE.
"""

import io
import os
import re
import sys
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr, suppress

from harness.commands.dispatch import COMMANDS, COMPLETION_FLAGS
from harness.settings.folders import folders
from harness.terminal import commands


def asks_for_completion(arguments: Sequence[str]) -> bool:
    """Return whether a command line installs, removes or queries the tab completion."""
    return any(flag in arguments for flag in COMPLETION_FLAGS)


def complete(main: Callable[[], None]) -> None:
    """Let Hydra's `main` print a shell's script, or the words that may follow in COMP_LINE."""
    if commands.IS_TWINCLOCK:
        sys.argv[0] = "twinclock"  # Hydra installs the completion for this name
    if not any(argument.startswith("query=") for argument in sys.argv):
        main()
        return
    line = os.environ.get("COMP_LINE", "")
    if commands.IS_TWINCLOCK:
        command, space, rest = re.sub(r"^\s*\S+\s*", "", line).partition(" ")
        if not space:
            print(*(name for name in COMMANDS if name.startswith(command)))
        if not space or command != "run":
            return
        os.environ["COMP_LINE"] = f"twinclock {rest}"
    for study in folders(line.split())[1:2]:  # the first of the user's own config folders, if there is one
        sys.argv.insert(1, f"--config-dir={study.expanduser()}")
    # An unfinished line may have any mistake, and a message would be printed into the line that is being typed.
    with suppress(Exception, SystemExit), redirect_stderr(io.StringIO()):
        main()
