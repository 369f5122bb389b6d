"""Measures the host's time for a simulated run of a large model, over that of a plain loop with the same threads.

    python -m experiments.benchmarks.real_values [--threads 2] [--steps 8] [--repeats 3] [key=value ...]

A transformer of 10 million parameters trains by `all_reduce` on 8 simulated GPUs. The plain loop builds one model, adds
up the gradients of the same 8 batches, and takes one step of SGD. Both take turns; the ratio is a median over pairs.
Both times include building the models, which is a tenth of the simulated run with two steps.

On an EPYC (2.6 GHz), the ratio is 1.24.
"""

import argparse
import json
import statistics
import time
from dataclasses import replace

import torch

from hardware.base import Hardware
from harness.core.program.program import Program
from harness.settings.build import build
from harness.settings.composing import composed

WORKERS = 8
MODEL = "problem=transformer problem.layers=6 problem.width=384 problem.hidden=960 problem.context=128"
RUN = f"algorithm=all_reduce hardware=sim_dgx hardware.num_workers={WORKERS} data.order=storage tracking=none"


def plain_s(program: Program) -> float:
    """Return the seconds of a plain PyTorch loop over the program's batches."""
    begin_s = time.perf_counter()
    problem = program.problem
    model = problem.build_model(torch.device("cpu"), program.seed)
    optimizer = torch.optim.SGD(model.parameters(), program.algorithm.learning_rate)
    samples = torch.arange(program.budget_samples) % problem.num_samples
    for batches in samples.view(-1, WORKERS, program.algorithm.batch_size):
        for batch in batches:
            (problem.loss(model, batch) / WORKERS).backward()
        optimizer.step()
        optimizer.zero_grad()
    return time.perf_counter() - begin_s


def simulated_s(hardware: Hardware, program: Program) -> float:
    """Return the host seconds of the simulated run."""
    begin_s = time.perf_counter()
    if failure := hardware.execute(program, lambda samples: None).failure:
        raise failure
    return time.perf_counter() - begin_s


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in (("threads", torch.get_num_threads()), ("steps", 8), ("repeats", 3)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("overrides", nargs="*")
    options = parser.parse_args()
    torch.set_num_threads(options.threads)
    config = composed([*MODEL.split(), *RUN.split(), f"hardware.values_on={options.threads}", *options.overrides])
    groups = ("algorithm", "problem", "data", "hardware")
    algorithm, problem, data, hardware = (build(config[group], group) for group in groups)
    hardware.check_there()  # as a side effect, this tunes the memory allocator, which the plain loop uses too

    def time_pair(steps: int, batch_size: int) -> tuple[float, float]:
        samples = steps * WORKERS * batch_size
        program = Program(replace(algorithm, batch_size=batch_size), problem, data, 0, samples, [samples])
        return plain_s(program), simulated_s(hardware, program)

    time_pair(1, 1)  # imports modules and loads compiled code
    pairs = [time_pair(options.steps, algorithm.batch_size) for _ in range(options.repeats)]
    size = sum(parameter.numel() for parameter in problem.build_model(torch.device("cpu"), 0).parameters())
    loop_s = statistics.median(plain for plain, _ in pairs)
    ratio = statistics.median(simulated / plain for plain, simulated in pairs)
    figures = {"plain_s": round(loop_s, 2), "simulated_over_plain": round(ratio, 3)}
    print(json.dumps({"benchmark": "real_values", "parameters": size, **vars(options), **figures}))


if __name__ == "__main__":
    main()
