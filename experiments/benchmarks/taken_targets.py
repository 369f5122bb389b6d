"""Tests the target that `twinclock tune` takes if none is set, on models whose curves make that hard.

    python -m experiments.benchmarks.taken_targets [TRAP ...]

Each trap is tuned three times: without a target, with an easier one and with a harder one. The taken target lies 90% of
the way from the initial loss to what one worker reaches, and the others at 80% and 95%. The rule serves if the same
algorithm leads at all three, or if the seeds cannot separate those that do.

Prints one JSON line. For each trap, it has the initial loss, what one worker reaches, and for each target:

    target     the training loss to reach
    speedups   the virtual speedups over one tuned worker, the fastest algorithm first; null if a seed misses the target
    outcome    whether the fastest row has won, is tied, is undecided, or has lost to one worker

The models are in `own_models/hard_models.py`. All seven traps take about half an hour on one core.
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

STUDY = Path(__file__).with_name("own_models")
COMMON = (
    "problem=classes algorithm=all_reduce,local_sgd,parameter_server hardware=sim_ethernet hardware.num_workers=4 "
    "hardware/compute=fixed tracking=none --seeds=3"
)
LINEAR = "problem.model._target_=hard_models.linear"
TRAPS = {
    "rate_too_low": "problem.minibatch_learning_rate=0.02",
    "rate_blows_up": "problem.minibatch_learning_rate=1 +problem.dataset.scale=30",
    "flat_and_noisy": f"{LINEAR} +problem.dataset.noise=4",
    "large_initial_loss": (
        f"{LINEAR} +problem.model.outputs=1 problem.dataset._target_=hard_models.large_values "
        "problem.loss._target_=torch.nn.MSELoss"
    ),
    "learns_by_heart": "+problem.model.width=128 +problem.dataset.size=256 +problem.dataset.noise=2 budget.epochs=40",
    "cosine": "algorithm/schedule=cosine budget.epochs=6",
    "pretrained": (
        "problem.model._target_=hard_models.pretrained +problem.dataset.scale=8 +problem.dataset.shift=0.7 "
        "+problem.dataset.noise=0.5"
    ),
}
OTHER_FRACTIONS = {"easier": 0.8, "harder": 0.95}  # of the way from the initial loss, on a log scale


def run_tuning(settings: list[str]) -> tuple[list[dict[str, Any]], str]:
    """Return the entries of a tuning's --json, and what it prints."""
    with TemporaryDirectory(prefix="twinclock-") as folder:
        file = Path(folder, "entries.json")
        command = [sys.executable, "-m", "harness.commands.tune", f"--config-dir={STUDY}", f"--json={file}", *settings]
        done = subprocess.run(command, capture_output=True, text=True, check=False)  # it exits with 1 if a row misses
        if not file.exists():
            sys.exit(f"the tuning of {' '.join(settings)} has failed:\n{done.stdout}{done.stderr}")
        return json.loads(file.read_text(encoding="utf-8")), done.stdout + done.stderr


def summarize(entries: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the figures of one tuning."""
    speedups = {entry["algorithm"]: entry["speedup"] and round(entry["speedup"], 2) for entry in entries}
    return {"target": entries[0]["target"], "speedups": speedups, "outcome": entries[0]["outcome"]}


def measure_trap(name: str) -> dict[str, Any]:
    """Tune a trap without a target, and then at the other targets with the same longest trials."""
    settings = f"{COMMON} {TRAPS[name]}".split()
    entries, printed = run_tuning(settings)
    reason = re.search(r"initial train/loss of (\S+) to the (\S+) that one worker has", printed)
    assert reason, printed
    initial, reached = map(float, reason.groups())
    figures = {"initial": initial, "reached": reached, "taken": summarize(entries)}
    if name != "cosine":  # a tuning without a target lengthens its trials, unless a schedule depends on their length
        settings = [setting for setting in settings if not setting.startswith("budget.")]
    for label, fraction in OTHER_FRACTIONS.items():
        level = initial * (reached / initial) ** fraction
        entries, _ = run_tuning([*settings, f"target.loss={level:.4g}"])
        figures[label] = summarize(entries)
    return figures


def main() -> None:
    """Print the figures of the traps that are named, or of all."""
    print(json.dumps({name: measure_trap(name) for name in sys.argv[1:] or TRAPS}))


if __name__ == "__main__":
    main()
