"""Run folders of a whole study, with planted laws: a sweep over algorithms, workers, seeds and both clocks."""

import gzip
import json
import math
from itertools import product
from zlib import crc32

import numpy as np
from run_folders import write_run

from harness.compare.ranking.laws import Law

LAWS = {"all_reduce": Law(1, 0.06, 0.004), "local_sgd": Law(1, 0.02, 0.0005), "hogwild": Law(1, 0.1, 0.02)}
KINDS = ("real", "simulated")
EPOCH_S = 0.04  # of one worker
TARGET = 0.4


def write_study(
    folder, algorithms=tuple(LAWS), workers=(1, 2, 4, 8), seeds=(0, 1, 2), kinds=("real", "simulated"), rows=40
):
    """Write the folders of all combinations; simulated runs take 8% less time for an epoch."""
    for algorithm, count, seed, kind in product(algorithms, workers, seeds, kinds):
        write_planted(folder / f"{kind}-{algorithm}-{count}-{seed}", algorithm, count, seed, kind, rows)
    return folder


def write_planted(folder, algorithm, workers, seed, kind, rows=40, **more):
    """Write one run, whose times, losses and bytes follow from its algorithm's law."""
    noise = np.random.default_rng([seed, workers, crc32(f"{algorithm} {kind}".encode())]).lognormal(
        0, 0.03 if kind == "real" else 0.003, 2
    )
    law = next((law for name, law in LAWS.items() if algorithm.startswith(name)), LAWS["all_reduce"])
    epoch_s = noise[0] * EPOCH_S / law.speedup(workers) * (0.92 if kind == "simulated" else 1)
    slowness = noise[1] * (1 + {"hogwild": 0.03, "local_sgd": 0.1}.get(algorithm, 0.01) * (workers - 1))
    to_target = 4 * slowness
    losses = [2.3 * math.exp(-epoch / slowness * math.log(2.3 / TARGET) / 4) for epoch in np.linspace(0, 10, rows)]
    throughput, statistical = EPOCH_S / epoch_s, 4 / to_target
    computing = min(1.0, law.speedup(workers) / workers)
    sent = 0 if algorithm == "hogwild" else 2e5 / (8 if algorithm == "local_sgd" else 1) * (workers - 1)
    updates = 2000 // workers
    staleness = {} if algorithm != "hogwild" else {"async__staleness_hist": _poisson(workers - 1)}
    summary = {
        "time__run_s": 10 * epoch_s,
        "progress__epoch": 10.0,
        "progress__update": updates,
        "train__loss": losses[-1],
        "perf__time_per_epoch_s": epoch_s,
        "perf__compute_frac": computing,
        "perf__comm_frac": 0.7 * (1 - computing),
        "perf__idle_frac": 0.2 * (1 - computing),
        "perf__other_frac": 0.1 * (1 - computing),
        "target__value": TARGET,
        "target__reached": True,
        "target__time_s": to_target * epoch_s,
        "stat__epochs_to_target": to_target,
        "speedup__throughput": throughput,
        "speedup__throughput_over": "target",
        "stat__efficiency_ratio": statistical,
        "speedup__time_to_target": throughput * statistical,
        "comm__bytes_per_update": sent or None,
        "comm__bytes_total": sent * updates or None,
    }
    write_run(folder, kind, algorithm, workers, seed, **(summary | staleness | more))
    _write_rows(folder, losses, epoch_s, updates)
    _write_timeline(folder, workers, epoch_s / 200, computing)
    return folder


def _write_rows(folder, losses, epoch_s, updates):
    random = np.random.default_rng(len(losses))
    with (folder / "history.jsonl").open("w") as file:
        for number, loss in enumerate(losses):
            epoch = 10 * number / (len(losses) - 1)
            row = {"progress/epoch": epoch, "progress/update": round(updates * epoch / 10), "train/loss": loss}
            row |= {"time/run_s": epoch * epoch_s}
            if number:
                row["perf/updates_per_s"] = updates / 10 / epoch_s * random.lognormal(0, 0.1)
            file.write(json.dumps(row) + "\n")


def _write_timeline(folder, workers, step_s, computing):
    events = []
    for step, rank in product(range(50), range(workers)):
        begin, length = 1e6 * step * step_s, 1e6 * step_s
        slices = (("compute", "stream 0", 0, computing), ("all_reduce(SUM)", "network 0", computing, 1 - computing))
        for name, lane, after, share in slices:
            events.append({"ph": "X", "name": name, "pid": rank, "tid": lane})
            events[-1] |= {"ts": begin + after * length, "dur": share * length}
    with gzip.open(folder / "timeline.pt.trace.json.gz", "wt") as file:
        json.dump({"traceEvents": events}, file)


def _poisson(mean):
    return [round(1e4 * math.exp(-mean) * mean**count / math.factorial(count)) for count in range(4 * mean + 4)]
