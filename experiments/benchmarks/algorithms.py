"""Measures the algorithms: their lines of code, the overhead of the harness, and the time to simulate them.

    python -m experiments.benchmarks.algorithms [lines | real | simulated] ...

Prints one JSON line with all three parts, or with those named.

    lines      code lines (no docstrings, comments, blank lines) of each algorithm's module, and of the parts they share
    real       two processes on digits_mlp: samples/s through the harness, and through the paper's loop written by
               hand (`references.py`; DistributedDataParallel for all_reduce), in turns; `overhead` is the median over
               pairs of runs of seconds per step through the harness over those by hand, minus 1
    simulated  host seconds per 1,000 worker-steps on 8 simulated workers, and over those of the bare gradients
"""

import argparse
import ast
import io
import json
import statistics
import time
import tokenize
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

import torch
from omegaconf import DictConfig, OmegaConf

from experiments.benchmarks import references
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.settings.composing import composed
from harness.settings.folders import CONF

Figures = dict[str, Any]
ROOT = Path(__file__).parents[2]
STEPS = 2000
PAIRS = 7
REPEATS = 3
TWO_PROCESSES = {  # the settings that match the hand-written loop, and how many of the two processes are workers
    "all_reduce": ((), 2),
    "local_sgd": ((f"algorithm.period={references.PERIOD}",), 2),
    "parameter_server": (("algorithm.consistency=asynchronous",), 1),
    "parameter_server(synchronous)": (("algorithm.consistency=synchronous",), 1),  # with one worker it is the same loop
    "parameter_server(bounded_staleness)": (("algorithm.consistency=bounded_staleness",), 1),
    "gossip": (("algorithm/mixing=ring", "algorithm.overlap=true"), 2),
}
SIMULATED = {  # the further settings of each algorithm; a name may have a variant in parentheses
    "all_reduce": (),
    "parameter_server": (),
    "parameter_server(synchronous)": ("algorithm.consistency=synchronous",),
    "local_sgd": (),
    "diloco": (),
    "elastic_averaging": (),
    "gossip": (),
    "stochastic_gradient_push": (),
    "choco_sgd": (),
    "ad_psgd": (),
    "federated": (),
    "fedbuff": (),
}


def code_lines(path: Path) -> int:
    """Return the number of lines without docstrings, comments and blank lines."""
    text = path.read_text(encoding="utf-8")
    skip = {tokenize.COMMENT, tokenize.NL, tokenize.NEWLINE, tokenize.INDENT, tokenize.DEDENT, tokenize.ENDMARKER}
    numbers: set[int] = set()
    for token in tokenize.generate_tokens(io.StringIO(text).readline):
        if token.type not in skip:
            numbers.update(range(token.start[0], token.end[0] + 1))
    return len(numbers - set(_list_docstring_lines(ast.parse(text))))


def _list_docstring_lines(tree: ast.Module) -> Iterator[int]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef) and ast.get_docstring(node) is not None:
            yield from range(node.body[0].lineno, (node.body[0].end_lineno or 0) + 1)


def lines() -> Figures:
    """Return the code lines of each algorithm in conf/algorithm, and of each module that several of them share."""
    files = {}
    for path in sorted((CONF / "algorithm").glob("*.yaml")):
        option = cast(DictConfig, OmegaConf.load(path))
        if "_target_" in option:  # a preset of another algorithm has no code
            module, _, _ = option._target_.rpartition(".")
            files[path.stem] = ROOT / f"{module.replace('.', '/')}.py"
    algorithms = {name: code_lines(file) for name, file in files.items()}
    folder = ROOT / "algorithms"
    shared = sorted(set(folder.rglob("*.py")) - set(files.values()))
    counts = {str(file.relative_to(folder).with_suffix("")): code_lines(file) for file in shared}
    parts = {name: count for name, count in counts.items() if count}
    return {"algorithms": algorithms, "parts": parts, "most": max(algorithms.values())}


def harness_s(name: str, settings: tuple[str, ...], workers: int, hardware: str, steps: int) -> tuple[float, float]:
    """Return the seconds that this many steps of every worker take, by the run's clock and by the host's."""
    overrides = [f"algorithm={name}", *settings, "problem=digits_mlp", f"hardware={hardware}", "tracking=none"]
    overrides += [f"hardware.num_workers={workers}", f"algorithm.batch_size={references.BATCH}"]
    config = composed([*overrides, "budget.observations=1"], as_hydra=True)
    # The first setup only tells the number of samples, which converts the steps into epochs.
    epochs = steps * references.BATCH * workers / check_setup(build_setup(config))[0].problem.num_samples
    config.budget.epochs = epochs
    setup, _ = check_setup(build_setup(config))
    program = make_program(setup)
    begin_s = time.perf_counter()
    execution = setup.machine.execute(program, lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution.run_s, time.perf_counter() - begin_s


def real() -> Figures:
    """Measure the samples per second through the harness and by hand, in turns, and the overhead of the harness."""
    figures: Figures = {}
    for name, (settings, workers) in TWO_PROCESSES.items():
        loop = name.partition("(")[0]
        servers = 2 - workers
        pairs = []
        for _ in range(PAIRS + 1):
            run_s, _ = harness_s(loop, settings, workers, "cpu", STEPS)
            pairs.append((run_s, references.seconds(loop, workers, servers, STEPS)))
        del pairs[0]  # it warms up
        samples = STEPS * references.BATCH * workers
        ratios = sorted(harness / by_hand - 1 for harness, by_hand in pairs)
        figures[name] = {
            "samples_per_s": round(samples / statistics.median(harness for harness, _ in pairs)),
            "by_hand_samples_per_s": round(samples / statistics.median(by_hand for _, by_hand in pairs)),
            "overhead": round(statistics.median(ratios), 3),
            "overhead_range": [round(ratios[0], 3), round(ratios[-1], 3)],
        }
    return figures


def simulated() -> Figures:
    """Measure the host seconds per 1,000 worker-steps of each algorithm and of the bare gradients."""
    workers = 8
    steps = 60
    cluster = ("hardware/compute=fixed",)
    process = references.Process(0, 1, 1000)  # a single hand-written worker that takes 1,000 steps

    def bare_s() -> float:
        begin_s = time.perf_counter()
        for _ in process.backward_passes():
            process.descend()
        return time.perf_counter() - begin_s

    rounds: list[dict[str, float]] = []
    for _ in range(REPEATS + 1):  # the first round warms up
        rounds.append({"bare": bare_s()})
        for name, settings in SIMULATED.items():
            algorithm = name.partition("(")[0]
            _, host_s = harness_s(algorithm, (*settings, *cluster), workers, "sim_ethernet", steps)
            rounds[-1][name] = host_s / (workers * steps) * 1000
    medians = {name: statistics.median(times_s[name] for times_s in rounds[1:]) for name in rounds[0]}
    seconds = {name: round(time_s, 3) for name, time_s in medians.items()}
    over_bare = {name: round(time_s / medians["bare"], 2) for name, time_s in medians.items()}
    return {"s_per_1000_steps": seconds, "over_bare": over_bare}


PARTS: dict[str, Callable[[], Figures]] = {part.__name__: part for part in (lines, real, simulated)}


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="lines | real | simulated", help="all three, unless named")
    names = parser.parse_args().parts
    if unknown := [name for name in names if name not in PARTS]:
        parser.error(f"{unknown[0]} is none of {', '.join(PARTS)}")
    torch.set_num_threads(1)
    print(json.dumps({"benchmark": "algorithms", **{name: PARTS[name]() for name in names or PARTS}}))


if __name__ == "__main__":
    main()
