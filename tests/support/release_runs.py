"""Stores the runs that a release writes, for tests/compatibility/test_releases.py.

    mkdir /tmp/release && git archive COMMIT | tar x -C /tmp/release
    python tests/support/release_runs.py 0.7 /tmp/release

A line of its file has the manifest and the summary of one run. Only folders and the host's name are replaced.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from itertools import product
from pathlib import Path

STORED = Path(__file__).parents[1] / "compatibility" / "releases"
COMMON = "hardware.num_workers=2 budget.epochs=1 budget.observations=2 target.loss=2.2 tracking=files"
# Defaults have changed between releases, so the commands state these values.
DIGITS = "problem=digits_mlp problem.minibatch_size=64 problem.minibatch_learning_rate=0.2 algorithm.learning_rate=0.25"
SPARSE = "problem=logistic_regression problem.synthetic_samples=400 problem.synthetic_features=500"
CUSTOM = (
    "problem=custom problem.model={_target_:torch.nn.Linear,in_features:4,out_features:2} "
    "problem.dataset={_target_:release_runs.make_points} problem.loss={_target_:torch.nn.CrossEntropyLoss}"
)
# Each case has the first release that can run it, and its arguments.
CASES = {
    "all_reduce": ("0.1", f"algorithm=all_reduce algorithm/optimizer=momentum {DIGITS}"),
    "local_sgd": ("0.1", f"algorithm=local_sgd {DIGITS} baseline=none"),
    "parallel_3d": (
        "0.1",
        f"algorithm=parallel_3d algorithm.mesh={{data:2,tensor:1,pipeline:1}} {DIGITS} baseline=none",
    ),
    "hogwild": ("0.1", f"algorithm=hogwild algorithm.hot_coordinates=64 {SPARSE} baseline=none"),
    "custom": ("0.3", f"algorithm=ddp {CUSTOM} checkpoint.every_epochs=0.5 baseline=none"),
}
# From each of these releases on, a clock needs further arguments for the hardware of the first release.
HARDWARE = {
    "real": {"0.1": "hardware=cpu", "0.5": "hardware.transport=gloo"},
    "simulated": {
        "0.1": "hardware=sim_cpu hardware.compute.operator_overhead_s=1e-5",
        "0.2": "~hardware.protocol.window_bytes hardware.memory.shared_cache_bytes=0 "
        "hardware.memory.threads_per_core=1 hardware.memory.siblings_throughput=1.0",
    },
}


def make_points():
    """Return the dataset of the case `custom`."""
    import torch

    return torch.utils.data.TensorDataset(torch.linspace(-1, 1, 512).view(128, 4), torch.arange(128) // 64)


def is_at_least(release, other):
    return [*map(int, release.split("."))] >= [*map(int, other.split("."))]


def list_arguments(case, kind, release):
    """Return the arguments with which a release runs a case on the real or the simulated clock."""
    arguments = f"{CASES[case][1]} {COMMON}".split()
    for since, more in HARDWARE[kind].items():
        if is_at_least(release, since):
            arguments += more.split()
    return arguments


def store_runs(release, source):
    """Run all cases with the code in the folder `source`, and write the release's file."""
    lines = []
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(__file__, folder)
        environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(source), folder])}
        for case, kind in product(CASES, HARDWARE):
            if is_at_least(release, CASES[case][0]):
                arguments = [*list_arguments(case, kind, release), f"hydra.run.dir=runs/{case}/{kind}"]
                subprocess.run([sys.executable, source / "run.py", *arguments], cwd=folder, env=environment, check=True)
        runs = Path(folder, "runs")
        for file in sorted(runs.rglob("manifest.json")):
            manifest = json.loads(file.read_text())
            manifest["host"]["name"] = "host"
            summary = json.loads(file.with_name("summary.json").read_text())
            run = {"folder": str(file.parent.relative_to(runs)), "manifest": manifest, "summary": summary}
            line = json.dumps(run, separators=(",", ":"))
            lines.append(line.replace(folder, "/project").replace(str(source), "/twinclock") + "\n")
    (STORED / f"{release}.jsonl").write_text("".join(lines))


if __name__ == "__main__":
    store_runs(sys.argv[1], Path(sys.argv[2]).resolve())
