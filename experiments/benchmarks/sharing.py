"""Measures how fast workers with a shared model are, and how well the simulator predicts that.

    python -m experiments.benchmarks.sharing [whole_run | locks | crossover | model | sockets] ...

Prints one JSON line for each part, all of them by default. What is compared takes turns within one run.

    whole_run  two workers with replicas merged by delta_sum, in comparison with the best sequential kernel: throughput
               (and without merges, which is what the two cores can do at the time), seconds to the target, final loss
    locks      two workers, lock-free and with every lock, on sparse rows with many features and on hot ones with few
    crossover  round robin in comparison with lock-free, as gradients take longer
    model      throughput speedup of two workers, predicted by calibrations within this run, and the real one
               (each as median, least and largest), with the signed error of the prediction
    sockets    simulated machines of two and four sockets, 1 to 64 workers: speedup by sharing; simulated updates/s

On an EPYC (2.45 GHz), two replicas with the default `merge_every` reach the target 1.4 to 2.3x as fast as one worker
(`twinclock run problem=logistic_regression baseline=fresh algorithm.sharing=replica_per_worker`).

The simulator also predicts the additions that Hogwild loses. On a Xeon (2.0 GHz), it predicts 0.16% where 0.09 to 0.43%
are counted, and up to 4x too many on tiny models (`python -m experiments.lost_updates`, with `hardware=cpu` and then
`hardware=sim_here`).
"""

import json
import math
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import torch
from torch.nn.utils import parameters_to_vector

from hardware.base import Execution, Hardware
from hardware.real.cores.topology import read_topology
from harness.calibration import core, files, memory
from harness.core.contract.observation import Observation
from harness.core.program.program import Program, Rank
from harness.problems.base import Problem
from harness.records.metrics import history, to_target
from harness.runner.evaluation.snapshots import evaluate_snapshots
from harness.settings.build import build
from harness.settings.composing import composed

Figures = dict[str, Any]
TRIALS = 7  # the trials of each case, after one to warm up
CALIBRATIONS = 3  # how often the part `model` calibrates the simulator for each case
STEADY = (0.2, 0.8)  # fractions of a run's samples between which all workers are busy
MAX_STOLEN = 0.02  # a trial counts if other programs had the workers' cores for at most this fraction of the time
ATTEMPTS = 6  # the most tries to get a trial that counts; after these, the least disturbed one counts
REPLICAS = ("sharing=replica_per_worker", "merge=delta_sum")
SELDOM_MERGED = (*REPLICAS, "merge_every=32768")  # among the fastest for two workers; more of them may diverge
NEVER_MERGED = (*REPLICAS, "merge_every=1000000000")  # until the end, so workers have nothing to do with each other
LOCKINGS = ("none", "atomic", "global_spin", "global_mutex", "per_coordinate", "round_robin")
SPARSE = ("synthetic_features=1000000", "synthetic_popularity=uniform")  # workers seldom write to the same weights
HOT = ("synthetic_features=1000",)  # they often do
CORES_OF_32 = (  # sockets whose 32 cores share 113.1 and 34.3 GB/s (conf/hardware/memory/cascade_lake.yaml)
    "hardware.memory.cores_per_socket=32",
    f"hardware.memory.local_bytes_per_s={113.1e9 / 32}",
    f"hardware.memory.remote_bytes_per_s={34.3e9 / 32}",
)
CASES = {  # the cases of the part `model`: the settings of the problem, and those of hogwild
    "shared Zipf": ((), ()),
    "shared uniform": (SPARSE, ()),
    "hot adjacent": ((), ("layout=by_heat",)),
    "padded": ((), ("layout=padded",)),
    "replicas": ((), REPLICAS),
    "spin lock": ((), ("locking=global_spin",)),
    "mutex": ((), ("locking=global_mutex",)),
    "atomic": ((), ("locking=atomic",)),
}


@dataclass(frozen=True)
class Watched(Program):
    """A program that records for how long each worker was ready to run while others had its core."""

    stolen_s: list[float] = field(default_factory=list)  # one entry a worker, if workers are threads of this process

    def run(self, worker: Rank) -> None:
        """Do one worker's whole training."""
        before_s = kept_waiting_s()
        super().run(worker)
        self.stolen_s.append(kept_waiting_s() - before_s)


@dataclass(frozen=True)
class Case:
    """An algorithm on a hardware, ready to run.

    Args:
        algorithm: the algorithm's name.
        settings: the algorithm's settings, without the prefix "algorithm.".
        epochs: passes over the problem's samples in a trial.
        observed: fractions of a trial's samples after which the model is copied.
    """

    algorithm: str
    settings: tuple[str, ...]
    hardware: Hardware
    problem: Problem
    epochs: float = 8.0
    observed: Sequence[float] = (*STEADY, 1.0)

    def run(self) -> Execution:
        """Run the case once, and raise a `TwinclockError` if it fails."""
        return self.watched()[0]

    def watched(self) -> tuple[Execution, float]:
        """Run the case once; also return the fraction of its workers' time in which others had their cores."""
        program = self.program()
        execution = self.executed(program)
        return execution, sum(program.stolen_s) / (len(execution.workers) * execution.run_s)

    def program(self) -> Watched:
        """Return the program to run."""
        overrides = [f"algorithm={self.algorithm}", *(f"algorithm.{setting}" for setting in self.settings)]
        node = composed([*overrides, f"algorithm.learning_rate={self.problem.learning_rate}"])
        budget = round(self.epochs * self.problem.num_samples)
        milestones = [round(budget * fraction) for fraction in self.observed]
        algorithm = build(node.algorithm, "algorithm")
        return Watched(algorithm, self.problem, build(node.data, "data"), 0, budget, milestones)

    def executed(self, program: Watched) -> Execution:
        """Execute a program on the case's hardware, and raise the failure if there is one."""
        execution = self.hardware.execute(program, lambda samples: None)
        if execution.failure is not None:
            raise execution.failure
        return execution

    def samples_per_s(self) -> float:
        """Return the throughput in the steady part of a run, for the least disturbed of several attempts."""
        attempts: list[tuple[float, float]] = []  # the stolen fraction of the time, and the throughput
        for _ in range(ATTEMPTS):
            execution, stolen = self.watched()
            attempts.append((stolen, steady(execution)))
            if stolen <= MAX_STOLEN:
                break
        _, throughput = min(attempts)
        return throughput


def kept_waiting_s() -> float:
    """Return for how long this thread has been ready to run while others had its core, since it began."""
    return 1e-9 * int(Path("/proc/thread-self/schedstat").read_text().split()[1])


def steady(execution: Execution) -> float:
    """Return the samples per second between the first two observations, which excludes the beginning and the end."""
    begin, end = execution.observations[:2]
    return (end.samples - begin.samples) / (end.time_s - begin.time_s)


def problem_of(*settings: str) -> Problem:
    """Return logistic regression with some settings changed."""
    overrides = [f"problem.{setting}" for setting in ("dtype=float32", *settings)]
    return build(composed(["problem=logistic_regression", *overrides]).problem, "problem")


def hardware_of(name: str, workers: int, *overrides: str, config_dir: Path | None = None) -> Hardware:
    """Return a hardware of conf/ with some settings changed. One worker is a reference, and has local memory."""
    settings = [f"hardware={name}", *overrides, f"hardware.num_workers={workers}"]
    hardware: Hardware = build(composed(settings, config_dir).hardware, "hardware")
    return hardware.without_interleaving() if workers == 1 else hardware


def in_turn(cases: dict[str, Case], trials: int = TRIALS) -> dict[str, list[float]]:
    """Return the samples per second in each trial, by case. The cases take turns, and a first trial only warms up."""
    speeds: dict[str, list[float]] = {name: [] for name in cases}
    for _ in range(trials + 1):
        for name, case in cases.items():
            speeds[name].append(case.samples_per_s())
    return {name: speed[1:] for name, speed in speeds.items()}


def whole_run() -> Figures:
    """Compare runs of ten epochs. As in any run, the time to the target is interpolated between two snapshots."""
    problem = problem_of()
    observed = [(turn + 1) / 50 for turn in range(50)]
    cases = {
        "sequential": Case("sgd", (), hardware_of("cpu", 1), problem, epochs=10.0, observed=observed),
        "replicas": Case("hogwild", SELDOM_MERGED, hardware_of("cpu", 2), problem, epochs=10.0, observed=observed),
        "unmerged": Case("hogwild", NEVER_MERGED, hardware_of("cpu", 2), problem, epochs=10.0, observed=observed),
    }
    weights = parameters_to_vector(problem.build_model(torch.device("cpu"), 0).parameters()).detach()
    start = Observation(0.0, 0.0, 0, 0, weights)
    initial = evaluate_snapshots(problem, 0, [start])
    runs_s: dict[str, list[float]] = {name: [] for name in cases}
    to_target_s: dict[str, list[float]] = {name: [] for name in cases}
    final_losses: dict[str, list[float]] = {name: [] for name in cases}
    for _ in range(2 * TRIALS + 1):  # runs are short, and the machine changes meanwhile
        for name, case in cases.items():
            execution = case.run()
            evaluations = initial + evaluate_snapshots(problem, 0, execution.observations)
            rows = history([start, *execution.observations], evaluations, 1, 0.0)
            to_target_s[name].append(to_target(rows, problem.target_loss).get("target/time_s", math.nan))
            runs_s[name].append(execution.run_s)
            final_losses[name].append(rows[-1]["train/loss"])
    ratios = {
        "throughput_speedup": over(runs_s["sequential"], runs_s["replicas"]),
        "unmerged_throughput_speedup": over(runs_s["sequential"], runs_s["unmerged"]),
        "time_to_target_speedup": over(to_target_s["sequential"], to_target_s["replicas"]),
        "final_loss_ratio": over(final_losses["replicas"], final_losses["sequential"]),
    }
    return {name: round(statistics.median(values[1:]), 3) for name, values in ratios.items()}  # the first warms up


def locks() -> Figures:
    """Return the speedup in throughput over the best sequential kernel, by lock."""
    by_lock: dict[str, tuple[str, ...]] = {lock: (f"locking={lock}",) for lock in LOCKINGS}
    sparse = speedups(problem_of(*SPARSE, "synthetic_samples=40000"), by_lock)
    hot = speedups(problem_of(*HOT, "synthetic_samples=40000"), by_lock)
    return {"sparse": sparse, "hot": hot}


def crossover() -> Figures:
    """Return the throughput of round robin over that of lock-free, by the seconds that a gradient takes longer."""
    ratios = {}
    for delay_s, samples in ((0.0, 20_000), (1e-6, 20_000), (1e-5, 10_000), (1e-4, 2_000), (1e-3, 400)):
        problem = problem_of(f"synthetic_samples={samples}")
        cases = {}
        for lock in ("none", "round_robin"):
            settings = (f"locking={lock}", f"gradient_delay_s={delay_s}")
            cases[lock] = Case("hogwild", settings, hardware_of("cpu", 2), problem, epochs=1.0)
        speed = in_turn(cases, trials=5)
        ratios[f"{delay_s:g}"] = round(statistics.median(over(speed["round_robin"], speed["none"])), 3)
    return {"round_robin_over_lock_free": ratios}


def over(speeds: Sequence[float], others: Sequence[float]) -> list[float]:
    """Return the ratio of each trial's figure to that of the other case's trial in the same turn."""
    return [speed / other for speed, other in zip(speeds, others, strict=True)]


def speedups(problem: Problem, settings_of: dict[str, tuple[str, ...]]) -> dict[str, float]:
    """Return the speedup in throughput of two real workers over the best sequential kernel, by case."""
    cases = {name: Case("hogwild", settings, hardware_of("cpu", 2), problem) for name, settings in settings_of.items()}
    speed = in_turn({"sequential": Case("sgd", (), hardware_of("cpu", 1), problem), **cases})
    return {name: round(statistics.median(over(speed[name], speed["sequential"])), 3) for name in settings_of}


def model() -> Figures:
    """Return the predicted and the real speedups, as medians and ranges, and the signed errors of the predictions.

    Calibrations take turns with real runs, since a shared machine changes by the minute.
    """
    figures: dict[str, Figures] = {}
    for name, (problem_settings, settings) in CASES.items():
        problem = problem_of(*problem_settings, "synthetic_samples=60000")
        alone, together = pair(problem, settings, [hardware_of("cpu", 1), hardware_of("cpu", 2)], epochs=8.0)
        real = list[float]()
        predicted = list[float]()
        for _ in range(CALIBRATIONS):
            speed = in_turn({"alone": alone, "together": together}, trials=3)
            real += over(speed["together"], speed["alone"])
            model_alone, model_together = pair(problem, settings, calibrated(), epochs=2.0)
            predicted.append(steady(model_together.run()) / steady(model_alone.run()))
        error = statistics.median(predicted) / statistics.median(real) - 1
        figures[name] = {"predicted": middle_and_range(predicted), "real": middle_and_range(real)}
        figures[name]["error"] = round(error, 3)
        print(f"{name:16s}{figures[name]}", file=sys.stderr, flush=True)
    return figures


def middle_and_range(ratios: Sequence[float]) -> list[float]:
    """Return the median, the least and the largest ratio."""
    return [round(ratio, 3) for ratio in (statistics.median(ratios), min(ratios), max(ratios))]


def calibrated() -> list[Hardware]:
    """Return models of this machine in its present state, with one worker and with two."""
    topology = read_topology()
    machine = "sim_cpu" if topology.num_sockets == 1 else "sim_numa2"
    settings = ("hardware/memory=present", "hardware/compute=present")
    with tempfile.TemporaryDirectory() as folder:
        constants = [*memory.constants(topology), *core.constants(topology.cores[0].cpus[0])]
        files.write(Path(folder), "present", "this machine", constants)
        return [hardware_of(machine, count, *settings, config_dir=Path(folder)) for count in (1, 2)]


def pair(problem: Problem, settings: tuple[str, ...], machines: Sequence[Hardware], epochs: float) -> tuple[Case, Case]:
    """Return sequential SGD on the first machine, and Hogwild on the second."""
    alone = Case("sgd", (), machines[0], problem, epochs)
    return alone, Case("hogwild", settings, machines[1], problem, epochs)


def sockets() -> Figures:
    """Return simulated speedups over one worker, and simulated updates per second of host time."""
    problem = problem_of("synthetic_samples=20000")
    figures = Figures()
    for machine in ("sim_numa2", "sim_numa4"):
        alone = steady(Case("sgd", (), hardware_of(machine, 1), problem).run())
        for sharing in ("shared", "replica_per_node", "replica_per_worker"):
            curve = {}
            for workers in (1, 2, 4, 8, 16, 32, 64):
                hardware = hardware_of(machine, workers, *CORES_OF_32)
                case = Case("hogwild", (f"sharing={sharing}", "merge_every=1024"), hardware, problem)
                curve[workers] = round(steady(case.run()) / alone, 2)
            figures[f"{machine} {sharing}"] = curve
    figures["updates_per_s"] = {f"{nonzeros} nonzeros": rate(nonzeros) for nonzeros in (10, 75)}
    return figures


def rate(nonzeros: int) -> float:
    """Return the simulated updates per second of host time, for four workers on a shared model."""
    problem = problem_of("synthetic_samples=100000", f"synthetic_nonzeros_per_sample={nonzeros}")
    case = Case("hogwild", (), hardware_of("sim_numa2", 4), problem, epochs=1.0)
    rates = []
    for _ in range(4):
        program = case.program()
        begin_s = time.perf_counter()
        case.executed(program)
        rates.append(problem.num_samples / (time.perf_counter() - begin_s))
    return round(statistics.median(rates[1:]))


_ALL_PARTS = (whole_run, locks, crossover, model, sockets)
PARTS: dict[str, Callable[[], Figures]] = {part.__name__: part for part in _ALL_PARTS}


def main(names: list[str]) -> None:
    """Print one JSON line for each part."""
    for name in names or PARTS:
        print(json.dumps({"benchmark": "sharing", "part": name, **PARTS[name]()}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
