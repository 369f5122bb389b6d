"""The line of a run's summary about its checkpoints and faults."""

from collections.abc import Callable
from typing import Any

WORDS = {"save_s": "saving", "lost_s": "lost steps", "detect_s": "detection", "restart_s": "restart"}


def goodput(summary: dict[str, Any], seconds: Callable[[float, dict[str, Any]], str]) -> str:
    """Return the goodput and where the rest of the time went; "" for a run without checkpoints and faults.

    Args:
        seconds: formats a time of the run.
    """
    if "goodput/frac" not in summary:
        return ""
    run_s = summary["time/run_s"]
    counts = {"checkpoint": summary["goodput/checkpoints"], "fault": len(summary["goodput/faults"])}
    events = " and ".join(f"{count:,} {noun}{'s' if count != 1 else ''}" for noun, count in counts.items())
    parts = {words: summary[f"goodput/{part}"] / run_s for part, words in WORDS.items()}
    losses = ", ".join(f"{fraction:.1%} {words}" for words, fraction in parts.items() if fraction)
    text = f"{summary['goodput/frac']:.1%} of {seconds(run_s, summary)}, with {events}"
    return f"{text}: {losses}" if losses else text
