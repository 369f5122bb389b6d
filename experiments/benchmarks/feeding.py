"""Loader processes beside torch's `DataLoader`: `python -m experiments.benchmarks.feeding` prints one JSON line.

One worker trains a small convolutional network on images that take a millisecond of CPU time each to decode. The
figures are samples per second after the first fifth of the steps, by the number of loader processes. With --gpu both
loops train on the first GPU, from pinned memory.

On a Xeon (2.0 GHz), one loader process has 1.02x the throughput of the `DataLoader`.
"""

import json
import time
import zlib
from argparse import ArgumentParser

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, Dataset

from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.settings.composing import composed

BATCH = 32
SIDE = 64
DECODED_BYTES = 150_000
PARTS = 5  # a run's steps are divided into this many parts, and the first part is not timed
HERE = "experiments.benchmarks.feeding"


class Images(Dataset):
    """Compressed pixels, of which a sample is a random crop."""

    def __init__(self) -> None:
        pixels = np.random.default_rng(0).integers(64, size=DECODED_BYTES, dtype=np.uint8)
        self._packed = zlib.compress(pixels.tobytes())

    def __len__(self) -> int:
        return 100_000

    def __getitem__(self, index: int) -> tuple[torch.Tensor, int]:
        pixels = np.frombuffer(zlib.decompress(self._packed), np.uint8)
        first = np.random.randint(100_000)
        crop = pixels[first : first + 3 * SIDE * SIDE].astype(np.float32) / 64
        return torch.from_numpy(crop).view(3, SIDE, SIDE), index % 10


def network() -> nn.Module:
    """Return a model whose step takes about as long on one core as its batch takes to read."""
    layers = nn.Conv2d(3, 32, 3, 2), nn.ReLU(), nn.Conv2d(32, 64, 3, 2), nn.ReLU()
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(64, 10))


def plain(num_workers: int, steps: int, on_gpu: bool) -> float:
    """Return the samples per second of a loop over a `DataLoader`."""
    torch.set_num_threads(1)
    device = "cuda" if on_gpu else "cpu"
    model = network().to(device)
    times_s = []
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    loader = DataLoader(Images(), BATCH, shuffle=True, num_workers=num_workers, pin_memory=on_gpu)
    for step, batch in zip(range(1, steps + 1), loader, strict=False):
        images, labels = (tensor.to(device, non_blocking=True) for tensor in batch)
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(images), labels)
        loss.backward()
        optimizer.step()
        if step in (steps // PARTS, steps):  # read the clock after the warm-up, and at the end
            loss.item()  # wait for the GPU
            times_s.append(time.perf_counter())
    return BATCH * (steps - steps // PARTS) / (times_s[1] - times_s[0])


def twinclock(num_workers: int, steps: int, on_gpu: bool) -> tuple[float, float]:
    """Return the samples per second of a run, and the fraction of its time in which it waited for data."""
    targets = {"model": f"{HERE}.network", "dataset": f"{HERE}.Images", "loss": "torch.nn.CrossEntropyLoss"}
    words = ["problem=custom", *(f"problem.{key}={{_target_:{target}}}" for key, target in targets.items())]
    words += ["algorithm=sgd", f"algorithm.batch_size={BATCH}", "algorithm.learning_rate=0.01", "tracking=none"]
    words += [f"hardware={'gpus' if on_gpu else 'cpu'}", "hardware.num_workers=1", f"loader.num_workers={num_workers}"]
    words += [f"budget.steps={steps}", f"budget.observations={PARTS}", "problem.counting=never"]
    setup, _ = check_setup(build_setup(composed(words, as_hydra=True)))
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    first = execution.observations[0]  # there is one observation at the end of each part
    last = execution.observations[-1]
    return (last.samples - first.samples) / (last.time_s - first.time_s), execution.workers[0].data_s / execution.run_s


def main() -> None:
    """Let the two loops take turns, and print the best round of each."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--num-workers", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--steps", type=int, default=150)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--gpu", action="store_true")
    options = parser.parse_args()
    figures = {}
    for count in options.num_workers:
        arguments = count, options.steps, options.gpu
        rounds = [(twinclock(*arguments), plain(*arguments)) for _ in range(options.rounds)]
        run_rate, data_frac = max(run_figures for run_figures, _ in rounds)  # the round with the highest rate
        plain_rate = max(rate for _, rate in rounds)
        rates = {"twinclock_samples_per_s": round(run_rate), "dataloader_samples_per_s": round(plain_rate)}
        ratios = {"ratio": round(run_rate / plain_rate, 3), "data_frac": round(data_frac, 3)}
        figures[f"num_workers={count}"] = rates | ratios
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
