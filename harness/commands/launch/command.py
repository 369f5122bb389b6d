"""Run what the command line of `twinclock launch` asks for. It imports nothing heavy before it has read it."""

import atexit
import os
import signal
import sys
from collections.abc import Sequence
from typing import NoReturn

from hardware.launcher.common.output import OutputClosed
from hardware.real.control.signals import terminable
from harness.commands.launch.arguments import launches
from harness.environment.system import require_linux
from harness.kernels.compiling import announced
from harness.settings.mistakes import MISTAKES, sentence


def main(arguments: Sequence[str]) -> int:
    """Run the command and return its exit status."""
    try:
        runs = launches(arguments)
        require_linux("the launcher", "run it in a Linux container or virtual machine")
        # This imports torch after --help, but before the block below imports numba and handles SIGTERM.
        from harness.commands.launch.launch import launch_all  # noqa: PLC0415

        with terminable(), announced(lambda words: print(f"note: {words}", file=sys.stderr)):
            launch_all(runs)
        return 0
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return 130
    except OutputClosed, BrokenPipeError:
        return 128 + signal.SIGPIPE
    except MISTAKES as error:
        print(getattr(error, "details", ""), f"error: {sentence(error)}", sep="", file=sys.stderr)
        return int(getattr(error, "status", 1))


def command_line() -> NoReturn:
    """Run the command with the arguments of this process, and end it."""
    status = main(sys.argv[1:])
    try:
        sys.stdout.flush()
    except BrokenPipeError:  # the reader, such as `head`, has gone: end as quietly as other tools do
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    atexit._run_exitfuncs()
    sys.stderr.flush()
    os._exit(status)  # sys.exit would take another second: Python frees all modules, object by object
