"""Tune algorithms and compare them: twinclock tune algorithm=all_reduce,local_sgd hardware.num_workers=2,8."""

import signal
import sys

from harness.commands.tune.arguments import tuned_as_typed
from harness.environment.child_signals import reset_sigterm_in_forks
from harness.terminal.console import status_of


def main() -> int:
    """Tune and print the answer; return 0, or 1 if some row has no result."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    reset_sigterm_in_forks()
    return int(not tuned_as_typed(sys.argv[1:])[1])


if __name__ == "__main__":
    sys.exit(status_of(main))
