"""Runs the command `twinclock dashboard`."""

import sys

from harness.commands.dashboard import main
from harness.terminal.console import status_of

if __name__ == "__main__":
    sys.exit(status_of(main))
