"""Formats the table of `algorithm=primitives` for the console."""

import re
from typing import Any

from harness.terminal.numbers import seconds

KEY = (  # the legend of the table of primitives; its last line is for virtual time only
    "  each time is that of the slowest worker; in push and pull worker 0 serves the others one by one (sync)",
    "  or all at once (async)",
    "  in virtual time a CPU starts a message at no cost",
)


def primitives(summary: dict[str, Any]) -> list[str]:
    r"""Return the lines of the table of primitives, with the times of the slowest worker; empty if none were timed.

    >>> times = {"sync_s_max": 2e-5, "issue_s_max": 1e-6, "wait_s_max": 2e-5}
    >>> found = {f"primitives/push/1024_bytes/{key}": value for key, value in times.items()}
    >>> print("\n".join(primitives(found | {"time/clock": "virtual"})))
      primitive           bytes               sync        async: issue               wait
      push                 1024      20 virtual µs        1 virtual µs      20 virtual µs
      each time is that of the slowest worker; in push and pull worker 0 serves the others one by one (sync)
      or all at once (async)
      in virtual time a CPU starts a message at no cost
    """
    matches = [re.fullmatch(r"primitives/(\w+)/(\d+)_bytes/sync_s_max", key) for key in summary]
    timed = [(match[1], match[2]) for match in matches if match]
    if not timed:
        return []
    lines = [f"  {'primitive':<16}{'bytes':>9}{'sync':>19}{'async: issue':>20}{'wait':>19}"]
    for name, size in sorted(timed, key=lambda pair: (pair[0], int(pair[1]))):
        times = (summary[f"primitives/{name}/{size}_bytes/{part}_s_max"] for part in ("sync", "issue", "wait"))
        sync, issue, wait = (seconds(value, summary) for value in times)
        lines.append(f"  {name:<16}{size:>9}{sync:>19}{issue:>20}{wait:>19}")
    legend = KEY if summary.get("time/clock") == "virtual" else KEY[:2]
    return [*lines, *legend]
