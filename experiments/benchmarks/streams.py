"""Measures what a divided stream costs: the time to resume it, and the bytes that each of four ranks reads.

    python -m experiments.benchmarks.streams

Resuming: two workers train for `STEPS` steps, or ten times as many, and keep their last checkpoint. Copies of both runs
are then resumed in turns for one more step. The time is that of the whole call of `twinclock.run`, on the host.
Most of it is start-up, so the records that a resumed run reads are counted too.

Bytes: four ranks of torchrun train for one epoch. Each process counts all that it reads from the stream's files, also
for dry runs and evaluation. `data=partitioned`, which reads the whole stream everywhere, is the control.

Each rank reads 25% of the bytes. On a Xeon (2.0 GHz), a stream with a `state_dict` resumes after ten times the steps in
0.97x the time on real workers, and in 1.06x on simulated ones.
"""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import numpy as np
import torch.distributed as dist
from torch.utils.data import IterableDataset

import twinclock

FILES = 8
FILE_RECORDS = 16_384
FEATURES = 16
RECORD_BYTES = 4 * FEATURES
STEPS = 50
REPETITIONS = 3
ROOT = Path(__file__).parents[2]


class Records(IterableDataset):
    """Records of equal size in files, which the ranks divide. A process's file in `log` gets a byte for each read."""

    def __init__(self, folder: str, log: str | None = None) -> None:
        self._files = sorted(Path(folder).glob("*.bin"))
        self._log = log
        self._position = 0

    def __len__(self) -> int:
        return FILES * FILE_RECORDS

    def __iter__(self) -> Iterator[tuple[np.ndarray, int]]:
        own = self._files[dist.get_rank() :: dist.get_world_size()]
        log_path = Path(self._log, str(os.getpid())) if self._log else Path(os.devnull)
        for path in own[self._position // FILE_RECORDS :]:
            with path.open("rb", buffering=0) as file, log_path.open("ab", buffering=0) as log:
                file.seek(self._position % FILE_RECORDS * RECORD_BYTES)
                while record := file.read(RECORD_BYTES):
                    log.write(b".")
                    self._position += 1
                    features = np.frombuffer(record, np.float32)
                    yield features, int(features[0] > 0)
        self._position = 0

    def state_dict(self) -> dict[str, int]:
        """Return the position in this pass."""
        return {"position": self._position}

    def load_state_dict(self, state: Mapping[str, int]) -> None:
        """Restore what `state_dict` has returned."""
        self._position = state["position"]


def list_settings(folder: Path) -> list[str]:
    """Return the settings that all runs have."""
    return [
        *["problem=custom", "problem.loss=torch.nn.CrossEntropyLoss", "problem.evaluated_samples=64"],
        f"++problem.model={{_target_:torch.nn.Linear,in_features:{FEATURES},out_features:2}}",
        f"++problem.dataset={{_target_:experiments.benchmarks.streams.Records,folder:'{folder}'}}",
        *["algorithm=all_reduce", "algorithm.batch_size=128", "budget.observations=1", "baseline=none"],
        *["tracking=files", f"runs_dir={folder / 'runs'}"],
    ]


def count_records(log: Path) -> list[int]:
    """Return the number of records that each process has read."""
    return [each.stat().st_size for each in log.iterdir()]


def time_resuming(folder: Path, hardware: str) -> dict[str, float]:
    """Return the median time to resume after few and after many steps, their ratio, and the records read."""
    log = folder / hardware
    log.mkdir()
    settings = [*list_settings(folder), f"hardware={hardware}", "hardware.num_workers=2", "data=sharded"]
    settings += ["checkpoint.every_epochs=100", "checkpoint.keep=1", f"+problem.dataset.log='{log}'"]
    runs = {steps: twinclock.run(*settings, f"budget.steps={steps}", quiet=True) for steps in (STEPS, 10 * STEPS)}
    times_s: dict[int, list[float]] = {steps: [] for steps in runs}
    records = {}
    for repetition in range(REPETITIONS):
        for steps, run in runs.items():
            copy = shutil.copytree(run.folder, f"{run.folder}-{repetition}")
            before = sum(count_records(log))
            begin_s = time.perf_counter()
            twinclock.run(f"resume={copy}", f"budget.steps={steps + 1}", quiet=True)
            times_s[steps].append(time.perf_counter() - begin_s)
            records[f"{steps // STEPS}x_records"] = sum(count_records(log)) - before
    few_s, many_s = map(median, times_s.values())
    return {"1x_s": round(few_s, 3), "10x_s": round(many_s, 3), "ratio": round(many_s / few_s, 3), **records}


def measure_bytes(folder: Path, data: str) -> list[float]:
    """Return the fraction of the stream's bytes that each process of four ranks reads in an epoch."""
    log = folder / data
    log.mkdir()
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=4"]
    settings = ["hardware=torchrun", "hardware.pinning=false", f"data={data}", "budget.epochs=1"]
    command = [*torchrun, str(ROOT / "run.py"), *list_settings(folder), *settings, f"+problem.dataset.log='{log}'"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=folder)
    return sorted(round(each / (FILES * FILE_RECORDS), 4) for each in count_records(log))


def main() -> None:
    """Print the results as one JSON line."""
    with TemporaryDirectory() as name:
        folder = Path(name)
        for number in range(FILES):
            records = np.random.default_rng(number).standard_normal((FILE_RECORDS, FEATURES), np.float32)
            records.tofile(folder / f"{number}.bin")
        resuming = {hardware: time_resuming(folder, hardware) for hardware in ("sim_ethernet", "cpu")}
        read = {data: measure_bytes(folder, data) for data in ("sharded", "partitioned")}
    print(json.dumps({"resume": resuming, "bytes_frac": read}))


if __name__ == "__main__":
    main()
