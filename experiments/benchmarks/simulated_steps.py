"""Measures the processor time of a simulated step of a small model, over that of a step of a plain PyTorch loop.

    python -m experiments.benchmarks.simulated_steps [key=value ...] [--steps 960] [--repeats 9] [--cases gossip:8 ...]

A step is one batch of one worker. The plain loop calls `zero_grad`, the problem's loss, `backward` and the `step` of
`torch.optim.SGD` on as many batches of the same size, with one thread. Both take turns, and each figure is a median
over the repeats. `simulated_over_plain` is the ratio for whole executions, which include building the machine, a model
for each worker, and a final snapshot. `start_ms` is an execution of one step for each worker, and `further_over_plain`
the ratio for the steps after these.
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

RUN = "problem=digits_mlp hardware=sim_ethernet algorithm.batch_size=16 tracking=none"
CASES = ["sgd:1", *(f"{name}:{workers}" for name in ("all_reduce", "local_sgd", "gossip") for workers in (2, 8, 32))]


def plain_s(program: Program) -> float:
    """Return the processor seconds of a plain loop over the program's number of batches."""
    problem = program.problem
    model = problem.build_model(torch.device("cpu"), program.seed)
    optimizer = torch.optim.SGD(model.parameters(), program.algorithm.learning_rate)
    batches = torch.randint(problem.num_samples, (program.budget_samples,)).split(program.algorithm.batch_size)
    begin_s = time.process_time()
    for batch in batches:
        optimizer.zero_grad()
        problem.loss(model, batch).backward()
        optimizer.step()
    return time.process_time() - begin_s


def simulated_s(hardware: Hardware, program: Program) -> float:
    """Return the processor seconds of an execution, in all threads."""
    begin_s = time.process_time()
    if failure := hardware.execute(program, lambda samples: None).failure:
        raise failure
    return time.process_time() - begin_s


def measure(overrides: list[str], steps: int, repeats: int) -> dict[str, float]:
    """Return the figures of one setup."""
    config = composed(overrides)
    groups = ("algorithm", "problem", "data", "hardware")
    algorithm, problem, data, hardware = (build(config[group], group) for group in groups)
    workers = hardware.workers_offered
    samples = steps * algorithm.batch_size
    preflight = algorithm.preflight(problem, workers, samples / problem.num_samples)
    whole = Program(algorithm, problem, data, seed=0, budget_samples=samples, milestones=[samples], preflight=preflight)
    global_batch = workers * algorithm.batch_size
    start = replace(whole, budget_samples=global_batch, milestones=[global_batch])  # only each worker's first step
    rounds = []
    for _ in range(repeats + 1):
        loop_s = plain_s(whole)
        whole_s = simulated_s(hardware, whole)
        start_s = simulated_s(hardware, start)
        further_step_s = (whole_s - start_s) / (steps - workers)
        rounds.append((loop_s, whole_s / loop_s, further_step_s / (loop_s / steps), start_s))
    del rounds[0]  # the first round imports modules and loads compiled code
    loop_s, whole_ratio, further_ratio, start_s = map(statistics.median, zip(*rounds, strict=True))
    ratios = {"simulated_over_plain": round(whole_ratio, 2), "further_over_plain": round(further_ratio, 2)}
    return {"plain_step_us": round(loop_s / steps * 1e6), **ratios, "start_ms": round(start_s * 1e3)}


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=960, help="batches of all workers together")
    parser.add_argument("--repeats", type=int, default=9)
    parser.add_argument("--cases", nargs="+", default=CASES, metavar="algorithm:workers")
    parser.add_argument("overrides", nargs="*")
    options = parser.parse_args()
    torch.set_num_threads(1)
    figures = {}
    for case in options.cases:
        name, workers = case.split(":")
        overrides = [f"algorithm={name}", *RUN.split(), f"hardware.num_workers={workers}", *options.overrides]
        figures[case] = measure(overrides, options.steps, options.repeats)
    print(json.dumps({"benchmark": "simulated_steps", **figures}))


if __name__ == "__main__":
    main()
