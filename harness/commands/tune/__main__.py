"""Tune algorithms and compare them: twinclock tune algorithm=all_reduce,local_sgd hardware.num_workers=2,8."""

import sys

from harness.commands.tune.arguments import tuned_as_typed
from harness.environment.interrupts import handle_interrupts
from harness.terminal.console import status_of


def main() -> int:
    """Tune and print the answer; return 0, or 1 if some row has no result."""
    handle_interrupts()
    _, has_all_results = tuned_as_typed(sys.argv[1:])
    return 0 if has_all_results else 1


if __name__ == "__main__":
    sys.exit(status_of(main))
