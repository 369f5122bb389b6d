"""Measures the memory and the start of a real `fsdp` run of a large model, beside a plain FSDP2 script.

    python -m experiments.benchmarks.large_model [--workers 8] [--layers 16] [--repeats 1] [key=value ...]

Both train a transformer of 1.08 GB with AdamW for three steps, evaluate it, and save the model and the optimizer. They
take turns. The peak is the largest resident memory of any one process, the one that starts the others included. The
first step is timed from the start of the command to the end of that step. It needs 12 GB of memory, and Linux.

On a Xeon (2.0 GHz), the run has 1.04x the script's peak memory.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from harness.records.record import Record

STEPS = 3
SCRIPT = Path(__file__).with_name("scripts") / "fsdp2.py"
RUN_PY = Path(__file__).parents[2] / "run.py"
RUN = "algorithm=fsdp algorithm/optimizer=adamw algorithm.linear_scaling=false hardware=cpu hardware.timeout_s=1200"
RUN += " problem=transformer_8b problem.fake=false problem.dtype=float32 target.loss=null baseline=none tracking=files"


def peaks_below(pid: int) -> dict[int, int]:
    """Return the peak resident bytes so far of a process and of all its descendants."""
    peaks = {}
    with suppress(OSError, IndexError):  # the process has ended meanwhile
        status = Path(f"/proc/{pid}/status").read_text()
        peaks[pid] = 1024 * int(status.partition("VmHWM:")[2].split()[0])  # the peak is in a line "VmHWM: 1234 kB"
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in children.read_text().split():
                peaks |= peaks_below(int(child))
    return peaks


def watched(command: list[str], file: Path) -> tuple[int, float]:
    """Run a command. Return the largest peak bytes of its processes, and the seconds until `file` appeared."""
    begin_s = time.perf_counter()
    peak = 0
    created_s = 0.0
    with subprocess.Popen(command, stdout=sys.stderr) as process:
        while process.poll() is None:
            peak = max([peak, *peaks_below(process.pid).values()])
            if not created_s and file.exists():
                created_s = time.perf_counter() - begin_s
            time.sleep(0.2)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return peak, created_s


def plain(workers: int, sizes: dict[str, int], folder: Path) -> tuple[int, float]:
    """Return the peak memory of the plain script, and the seconds until it marks its first step's end with a file."""
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", f"--nproc-per-node={workers}"]
    return watched([*torchrun, *map(str, [SCRIPT, folder, STEPS, *sizes.values()])], folder / "first_step")


def harness(workers: int, sizes: dict[str, int], folder: Path, overrides: list[str]) -> tuple[int, float]:
    """Return the peak memory of a run of Twinclock, and the seconds to the end of its first step."""
    words = [f"problem.{name}={size}" for name, size in (sizes | {"key_value_heads": sizes["heads"]}).items()]
    words += [f"hardware.num_workers={workers}", f"problem.samples={workers}", f"budget.epochs={STEPS}"]
    words += [f"budget.observations={STEPS}", "checkpoint.every_epochs=2", f"runs_dir={folder}"]
    command = [sys.executable, str(RUN_PY), *RUN.split(), *words, f"hydra.run.dir={folder / 'run'}", *overrides]
    peak, manifest_s = watched(command, folder / "run" / "manifest.json")
    # A run's wall times count from when it wrote its manifest. Row 1 is the evaluation after the first step.
    return peak, manifest_s + Record(folder / "run").rows()[1]["time/wall_s"]


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in (("workers", 8), ("layers", 16), ("repeats", 1)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("overrides", nargs="*")
    options = parser.parse_args()
    rounds = []  # for each repeat, the four numbers whose medians are printed
    sizes = {"vocabulary": 32000, "layers": options.layers, "width": 1024, "hidden": 2816, "heads": 16, "context": 32}
    for _ in range(options.repeats):
        with tempfile.TemporaryDirectory() as plain_dir, tempfile.TemporaryDirectory() as run_dir:
            script_bytes, script_s = plain(options.workers, sizes, Path(plain_dir))
            run_bytes, run_s = harness(options.workers, sizes, Path(run_dir), options.overrides)
            peak_ratio = run_bytes / script_bytes
            rounds.append((script_bytes, peak_ratio, script_s, run_s - script_s))
            model_bytes = sum(file.stat().st_size for file in Path(run_dir, "run").glob("model*.safetensors"))
    plain_bytes, peak_ratio, plain_s, later_s = map(statistics.median, zip(*rounds, strict=True))
    figures = {"plain_peak_bytes": plain_bytes, "peak_over_plain": round(peak_ratio, 3)}
    figures |= {"plain_first_step_s": round(plain_s, 1), "first_step_later_s": round(later_s, 1)}
    print(json.dumps({"benchmark": "large_model", "model_bytes": model_bytes, **vars(options), **figures}))


if __name__ == "__main__":
    main()
