"""Old arguments of the benchmarks."""

import json
import subprocess
import sys
import tempfile
import time
from dataclasses import fields
from pathlib import Path
from typing import Any

from experiments.benchmarks import live, sharing
from harness.deprecated.old_calls import adapt_field_order, only_if
from harness.problems.base import Problem

QUESTION = ("--global-batch", "512", "problem=transformer_8b", "hardware=sim_dgx", "hardware.num_workers=64")
_FIELDS = [each.name for each in fields(sharing.Watched)]
init_watched = tuple(
    adapt_field_order(sharing.Watched, [*_FIELDS[: _FIELDS.index(last) + 1], "stolen_s"], moved="stolen_s", kind=list)
    for last in ("replay", "preflight", "attempt")
)


def measure_live_curves(pairs: int) -> None:
    """Print one JSON line with all cases."""
    live.main(pairs, list(live.CASES))


def measure_speedups(problem: Problem, ways: dict[str, tuple[str, ...]]) -> dict[str, float]:
    """Pass `ways` on as `settings_of`."""
    return sharing.speedups(problem, ways)


@only_if(lambda more: isinstance(more[0], str))
def time_plan(*more: str) -> dict[str, Any]:
    """Return the seconds of a plan for `QUESTION`, the number of its layouts, and the steps of the five fastest."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "plan.json")
        command = [sys.executable, "-m", "harness.commands.plan", *QUESTION, *more, "--json", str(path)]
        begin_s = time.perf_counter()
        subprocess.run(command, check=True, stdout=sys.stderr)
        wall_s = time.perf_counter() - begin_s
        entries = json.loads(path.read_text())
    steps_s = sorted(round(each["step_s"], 4) for each in entries)
    return {"wall_s": round(wall_s, 1), "layouts": len(entries), "fastest_steps_s": steps_s[:5]}
