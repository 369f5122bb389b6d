"""Measures the time and the memory for loading data files, in comparison with scikit-learn's `load_svmlight_file`.

    python -m experiments.benchmarks.loading

The figures are medians of processor seconds, and of the rise in peak resident memory, each in a process of its own; the
loaders take turns. `first` parses, caches and normalizes a file, `again` reads it from the cache. `text_peak_mb` is the
whole memory of a process that reads 100 MB for `problem=transformer`.

On an EPYC, 200 MB of LIBSVM text take 0.93 s and 281 MB. scikit-learn takes 8.5 s and 221 MB.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np

ROOT = Path(__file__).parents[2]
REPEATS = 3
SIZES_MB = (20, 200)
TOUCHED = 60_000_000  # the length of an array of float64 that takes more memory than any loader needs
FEATURES = 47_236  # as in RCV1
NONZEROS = 75  # of a row, as in RCV1


def rows() -> str:
    """Return a megabyte of random sparse rows as LIBSVM text."""
    random = np.random.default_rng(0)
    lines: list[str] = []
    while sum(map(len, lines)) < 1e6:
        positions = random.random(1 + random.poisson(NONZEROS)) ** 3  # in [0, 1); the cube favours the first features
        features = np.unique((FEATURES * positions).astype(int)) + 1  # LIBSVM counts from 1
        pairs = zip(features, random.random(len(features)), strict=True)
        lines.append(f"{random.choice((-1, 1))} {' '.join(f'{index}:{value:.6g}' for index, value in pairs)}\n")
    return "".join(lines)


def load(loader: str, path: Path) -> dict[str, float]:
    """Load a file in this process, after a small one as a warm-up; return processor seconds and megabytes of memory."""
    if loader == "sklearn":
        from sklearn.datasets import load_svmlight_file  # noqa: PLC0415 - the other loaders do not need it

        read = load_svmlight_file
    elif loader == "text":
        from harness.data_files import characters  # noqa: PLC0415 - the other loaders do not need it

        def read(name: str) -> object:
            return characters.read(Path(name))
    else:  # "first" and "again" run the same code, but "again" finds the cache that "first" has filled
        import torch  # noqa: PLC0415 - the other loaders do not need it

        from harness.data_files import libsvm  # noqa: PLC0415

        def read(name: str) -> object:
            return libsvm.read([Path(name)], torch.float32, normalize=True)

    with tempfile.NamedTemporaryFile("w") as small:
        small.write("1 1:1\n-1 2:1\n")
        small.flush()
        read(small.name)
    np.ones(TOUCHED)  # a virtual machine is slow when it first uses memory, so use it before the clock starts
    Path("/proc/self/clear_refs").write_text("5")  # tells Linux to reset this process's peak memory
    before = peak_mb()
    begin_s = time.process_time()
    read(str(path))
    return {"s": time.process_time() - begin_s, "mb": peak_mb() - before, "peak_mb": peak_mb()}


def peak_mb() -> float:
    """Return the peak of this program's resident memory; `getrusage` would include that of its parent."""
    lines = Path("/proc/self/status").read_text(encoding="utf-8").splitlines()
    return int(next(line.split()[1] for line in lines if line.startswith("VmHWM:"))) / 1024


def in_new_process(loader: str, path: Path, cache: Path) -> dict[str, float]:
    """Return what `load` returns in a new process."""
    command = [sys.executable, "-m", "experiments.benchmarks.loading", loader, str(path)]
    environment = os.environ | {"XDG_CACHE_HOME": str(cache)}
    return json.loads(subprocess.run(command, cwd=ROOT, env=environment, check=True, capture_output=True).stdout)


def compare(path: Path) -> dict[str, float]:
    """Return medians for a file of rows, and their ratios."""
    runs: dict[str, list[dict[str, float]]] = {"sklearn": [], "first": [], "again": []}
    for repeat in range(REPEATS):
        with tempfile.TemporaryDirectory(dir=path.parent, prefix=f"cache-{repeat}-") as cache:
            for loader in runs:
                runs[loader].append(in_new_process(loader, path, Path(cache)))
    medians = {}
    for loader, loader_runs in runs.items():
        for unit in ("s", "mb"):
            medians[f"{loader}_{unit}"] = statistics.median(run[unit] for run in loader_runs)
    ratios = {"time_ratio": medians["first_s"] / medians["sklearn_s"]}
    ratios["memory_ratio"] = medians["first_mb"] / medians["sklearn_mb"]
    ratios["again_to_first"] = medians["again_s"] / medians["first_s"]
    return {name: round(value, 3) for name, value in (medians | ratios).items()}


def main() -> None:
    """Print one JSON line."""
    if sys.argv[1:]:  # this is a process of `in_new_process`
        print(json.dumps(load(sys.argv[1], Path(sys.argv[2]))))
        return
    result: dict[str, object] = {"benchmark": "loading"}
    with tempfile.TemporaryDirectory() as folder:
        for megabytes in SIZES_MB:
            path = Path(folder) / f"{megabytes}.txt"
            path.write_text(rows() * megabytes)
            result[f"{megabytes}_mb"] = compare(path)
        text = Path(folder) / "text"
        text.write_text("To be, or not to be: that is the question.\n" * 2_325_582)  # 100 MB
        result["text_peak_mb"] = round(in_new_process("text", text, Path(folder))["peak_mb"])
    print(json.dumps(result))


if __name__ == "__main__":
    main()
