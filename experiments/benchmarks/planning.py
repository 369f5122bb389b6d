"""Measures the time of `twinclock plan`, imports included. The aim is 60 s on two cores, and 300 s for DeepSeek-V3.

    python -m experiments.benchmarks.planning [NAME ...]
    python -m experiments.benchmarks.planning llama_8b --all   # also simulates every layout, to see what is missed

Prints one JSON line. The times are absolute, since there is nothing to compare them with; use an idle machine.

On an EPYC (2.45 GHz), `deepseek_v3` on 1,024 GPUs takes 130 s. docs/reference/measurements.md has `llama_8b`.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

from experiments.benchmarks.named_models import CONFIGS


class Plan(NamedTuple):
    """A question for the planner. `model` is an option of `problem`, or a key of `CONFIGS` for a config.json."""

    model: str
    context: int
    gpus: int
    global_batch: int


PLANS = {
    "llama_8b": Plan("transformer_8b", 8192, 64, 512),
    "qwen3_30b": Plan("qwen3moe30b", 4096, 16, 256),
    "llama_70b_long": Plan("transformer_70b", 131072, 64, 16),
    "llama_70b_long_config": Plan("llama370b", 131072, 64, 16),
    "deepseek_v3": Plan("deepseekv3671b", 4096, 1024, 8192),
}


def planned(plan: Plan, *more: str) -> dict[str, Any]:
    """Run the planner with `more` options. Return its seconds, its number of layouts, and the first five's steps."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "plan.json")
        config = Path(folder, "config.json")
        problem = [f"problem={plan.model}"]
        if plan.model in CONFIGS:
            config.write_text(json.dumps(CONFIGS[plan.model]))
            problem = ["problem=huggingface", f"problem.model={config}"]
        settings = [*problem, f"problem.context={plan.context}", f"hardware.num_workers={plan.gpus}"]
        options = ["--global-batch", str(plan.global_batch), "--json", str(path), *more]
        begin_s = time.perf_counter()
        command = [sys.executable, "-m", "harness.commands.plan", *options, *settings]
        subprocess.run(command, check=True, stdout=sys.stderr)
        wall_s = time.perf_counter() - begin_s
        entries = json.loads(path.read_text())
    steps_s = [round(layout["step_s"], 4) for layout in entries[:5]]
    return {"wall_s": round(wall_s, 1), "layouts": len(entries), "first_steps_s": steps_s}


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"some of {', '.join(PLANS)}; by default all")
    parser.add_argument("--all", action="store_true", help="also simulate every layout that may fit")
    options = parser.parse_args()
    results = {}
    for name in options.names:
        if name not in PLANS:
            parser.error(f"NAME must be one of {', '.join(PLANS)}, got {name}")
    for name in options.names or PLANS:
        results[name] = planned(PLANS[name])
        if options.all:
            results[name]["all"] = planned(PLANS[name], "--all")
    print(json.dumps({"benchmark": "planning", **results}))


if __name__ == "__main__":
    main()
