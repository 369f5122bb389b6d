"""Compares predictions with published steps of convolutional networks under all-reduce, parameter servers and gossip.

    python -m experiments.benchmarks.published_convnets [--most-gpus 128] [--given-one-gpu] [--only COLUMN=VALUE ...]

The command prints each row's error and settings to stderr. Its JSON line has the errors of step time, and how many
published rankings of two families are kept. By default it takes the rows with up to 32 GPUs, since every host of a run
with servers or gossip is simulated.

These are the median sizes of the errors on V100s, with the 10th and 90th percentile, or for gossip the range. A
negative error is too fast. docs/reference/measurements.md has the other figures.

    all-reduce over Ethernet, 14 steps   14% (-22 to +1%)   --most-gpus 128 --given-one-gpu
    BytePS's servers, 9 steps            16% (-36 to -2%)   --most-gpus 64
    gossip, 6 steps                      13% (-23 to +3%)   --most-gpus 64
"""

import argparse
import json
import sys
from collections import defaultdict
from itertools import combinations
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from experiments.benchmarks.published_steps import compared_with
from experiments.benchmarks.tables import Row, errors_of, read_table

TABLE = Path(__file__).with_suffix(".tsv")
_GPUS_PER_HOST = 8
_TIE = 1.1  # published steps within this factor have no ranking
# BytePS cuts tensors at 4 MB (byteps/common/global.cc). With 32 buckets, those of ResNet-50 have 3 MB, and the messages
# of VGG-16 to four servers 4 MB.
_SERVERS = "algorithm=parameter_server algorithm/inner=all_reduce algorithm.consistency=synchronous"
_SERVERS += " algorithm.push_buckets=32 algorithm.num_servers={hosts}"
_FAMILIES = {  # the settings for each value of the column `family`
    "all_reduce": "algorithm=ddp",
    "gossip": "algorithm=stochastic_gradient_push algorithm/inner=all_reduce algorithm.overlap=true",
    "servers": f"{_SERVERS} algorithm.servers_on=own_hosts",
    "colocated_servers": f"{_SERVERS} algorithm.servers_on=worker_hosts",
}


class Step(NamedTuple):
    """The measured and the predicted step of a row."""

    row: Row
    measured_s: float
    predicted_s: float

    @property
    def error(self) -> float:
        """The error as a fraction of the measured step; negative if the prediction is too fast."""
        return self.predicted_s / self.measured_s - 1


def list_settings(row: Row, given_one_gpu: bool) -> list[str]:
    """Return the settings of `twinclock run` that predict a row. `given_one_gpu` scales by the step on one GPU."""
    settings = [f"problem={row['problem']}", "hardware=sim_gpu_ethernet", f"hardware/compute={row['gpu']}"]
    settings += _FAMILIES[row["family"]].format(hosts=int(row["gpus"]) // _GPUS_PER_HOST).split()
    settings += [f"hardware.num_workers={row['gpus']}", f"algorithm.batch_size={row['batch']}"]
    if "host_gbps" in row:
        settings.append(f"hardware.network.bandwidth_bytes_per_s={float(row['host_gbps']) / 8}e9")
    if row["precision"] == "mixed":
        settings += ["algorithm.autocast=bfloat16", "hardware.compute.matmul_precision=float16"]
    if "channels_last" in row:
        settings.append(f"problem.channels_last={row['channels_last']}")
    if given_one_gpu:
        settings.append(f"measured.step_s={int(row['batch']) / float(row['one_gpu_per_s']):.4g}")
    return settings


def predict_step(row: Row, given_one_gpu: bool) -> Step:
    """Predict a row, and print its error."""
    settings = list_settings(row, given_one_gpu)
    measured_s = int(row["gpus"]) * int(row["batch"]) / float(row["samples_per_s"])
    step = Step(row, measured_s, compared_with(row, settings).step_s)
    print(f"{row['source']} {measured_s:.4f} s {step.error:+.1%}: {' '.join(settings)}", file=sys.stderr)
    return step


def summarize_steps(steps: list[Step]) -> dict[str, Any]:
    """Return the errors of all rows, of those on one host and of each family over Ethernet, and the rankings kept."""
    errors = defaultdict(list)
    rivals = defaultdict(list)  # the times of rows that differ only in their family, by what they have in common
    for step in steps:
        kinds = ["ethernet", step.row["family"]] if "host_gbps" in step.row else ["one_host"]
        for kind in ["all", *kinds]:
            errors[kind].append(step.error)
        setup = tuple(cell for column, cell in step.row.items() if column not in ("family", "samples_per_s"))
        rivals[setup].append((step.measured_s, step.predicted_s))
    is_kept: list[bool] = []  # for each published ranking of two families, whether the prediction has the same
    for times in rivals.values():
        for (fast_s, fast_predicted_s), (slow_s, slow_predicted_s) in combinations(sorted(times), 2):
            if slow_s > _TIE * fast_s:
                is_kept.append(fast_predicted_s < slow_predicted_s)
    figures = {}
    for kind, values in errors.items():
        figures[kind] = {**errors_of(values), "central_80": np.percentile(values, [10, 90]).round(2).tolist()}
    return {**figures, "rankings": len(is_kept), "rankings_kept": sum(is_kept)}


def main() -> None:
    """Print the errors of the rows that the command line chooses."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("table", type=Path, nargs="?", default=TABLE)
    parser.add_argument("--most-gpus", type=int, default=32, help="leave out rows with more GPUs")
    parser.add_argument("--given-one-gpu", action="store_true", help="scale by the published step on one GPU")
    parser.add_argument("--only", action="append", default=[], help="take only rows with this COLUMN=VALUE")
    options = parser.parse_args()
    rows = []
    for row in read_table(options.table):
        cells = {f"{column}={cell}" for column, cell in row.items()}
        if int(row["gpus"]) <= options.most_gpus and cells.issuperset(options.only):
            rows.append(row)
    if options.given_one_gpu:
        rows = [row for row in rows if "one_gpu_per_s" in row]
    steps = [predict_step(row, options.given_one_gpu) for row in rows]
    print(json.dumps({"benchmark": "published_convnets", **summarize_steps(steps)}))


if __name__ == "__main__":
    main()
