"""Measures what two real cores gain over the sequential baseline, with all other settings at their defaults.

    python -m experiments.benchmarks.speedups [mnist1d] [word2vec] [fashion_mnist] [gensim] [ethernet] [seeds=3]

For each seed, the baseline and then each algorithm train to the problem's target. A figure is the median over the seeds
of a ratio to that seed's baseline, or null if the target was mostly missed. `throughput` compares samples per second.

`gensim` compares one worker's epoch of word2vec with gensim's on the same sentences and settings, and needs that
package. gensim draws windows and negatives on the clock, where our problem has drawn them before. `ethernet` gives the
virtual speedups of `all_reduce` on `mnist1d` over the workers of `sim_ethernet`.

On a Xeon (2.0 GHz), `hogwild`, `all_reduce` and `gossip` reach the target of `fashion_mnist` 1.5 to 2.2x as fast, with
1.8x the throughput (`seeds=1`). Our epoch of word2vec is 2.7x as fast as gensim's.
"""

import json
import math
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from importlib import import_module

from rich.console import Console

from harness.problems.built_in.synthetic import sentences_on_topics
from harness.problems.built_in.word2vec import Word2Vec
from harness.records.metrics import Summary
from harness.runner.baselines.setups import make_baseline
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.setup import Setup
from harness.settings.composing import composed
from harness.terminal.progress import Progress

ALGORITHMS = {
    "mnist1d": ("hogwild", "all_reduce", "gossip", "pipeline", "fsdp"),
    "word2vec": ("hogwild",),
    "fashion_mnist": ("hogwild", "all_reduce", "gossip"),
}
TWO_CORES = ("hardware=cpu", "hardware.num_workers=2")
WORKERS = (2, 4, 8, 16)


def set_up_run(*overrides: str) -> Setup:
    """Return the checked setup of a run that ends at its target, or after six epochs."""
    common = ["tracking=none", "budget.until_target=true", "budget.epochs=6", "budget.observations=1"]
    return check_setup(build_setup(composed([*common, *overrides], as_hydra=True)))[0]


def train_setup(setup: Setup) -> Summary:
    """Return the summary of a run, without a record."""
    outcome = execute_setup(setup, describe_run(setup, {}, None), "", Progress(Console(quiet=True)))
    if outcome.failure is not None:
        raise outcome.failure
    return outcome.summary


def compare_runs(runs: dict[str, tuple[str, ...]], num_seeds: int) -> dict[str, dict[str, float | None]]:
    """Return the median speedup and throughput of some runs, which share their baseline."""
    speedups: dict[str, list[float]] = {name: [] for name in runs}
    throughputs: dict[str, list[float]] = {name: [] for name in runs}
    for seed in range(num_seeds):
        setups = {name: set_up_run(*overrides, f"seed={seed}") for name, overrides in runs.items()}
        baseline = train_setup(make_baseline(next(iter(setups.values()))))
        for name, setup in setups.items():
            summary = train_setup(setup)
            speedups[name].append(baseline["target/time_s"] / summary.get("target/time_s", math.inf))
            throughputs[name].append(summary["perf/samples_per_s"] / baseline["perf/samples_per_s"])
    return {
        name: {"speedup": round_median(speedups[name]), "throughput": round_median(throughputs[name])} for name in runs
    }


def round_median(ratios: list[float]) -> float | None:
    """Return the median to two decimals, or None if that is 0. A run that misses its target has the speedup 0."""
    return round(statistics.median(ratios), 2) or None


def compare_algorithms(problem: str, num_seeds: int) -> object:
    """Return the gains of the algorithms on two real cores."""
    runs = {name: (f"algorithm={name}", f"problem={problem}", *TWO_CORES) for name in ALGORITHMS[problem]}
    return compare_runs(dict(runs), num_seeds)


def compare_workers(num_seeds: int) -> object:
    """Return the virtual gains of `all_reduce` by the number of workers."""
    common = ("algorithm=all_reduce", "problem=mnist1d", "hardware=sim_ethernet")
    return compare_runs({str(count): (*common, f"hardware.num_workers={count}") for count in WORKERS}, num_seeds)


def list_sentences(problem: Word2Vec) -> list[list[str]]:
    """Return the generated sentences of a problem, as gensim takes them."""
    sizes = problem.synthetic_tokens, problem.synthetic_words, problem.synthetic_topics
    text = sentences_on_topics(*sizes, problem.seed)
    rows = text.numbers.reshape(-1, 21).tolist()  # each has 20 words, and the mark of the sentence's end
    return [[text.vocabulary[word] for word in row[:-1]] for row in rows]


def time_gensim(sentences: list[list[str]], num_workers: int) -> float:
    """Return the seconds of one epoch of gensim's skip-gram."""
    model = import_module("gensim.models").Word2Vec(sg=1, workers=num_workers)
    model.build_vocab(sentences)
    begin_s = time.perf_counter()
    model.train(sentences, total_examples=len(sentences), epochs=1)
    return time.perf_counter() - begin_s


def compare_with_gensim(num_seeds: int) -> object:
    """Return how many times as fast as gensim we train an epoch of word2vec, with one worker each."""
    setup = set_up_run("algorithm=hogwild", "problem=word2vec", "hardware=cpu", "hardware.num_workers=1")
    problem = setup.problem
    assert isinstance(problem, Word2Vec)
    sentences = list_sentences(problem)
    pairs = problem.num_samples / (1 - problem.test_fraction)  # with the test set, since gensim gets all sentences
    ratios = []
    for _ in range(num_seeds):
        gensim_s = time_gensim(sentences, num_workers=1)
        ratios.append(gensim_s * train_setup(setup)["perf/samples_per_s"] / pairs)
    return round_median(ratios)


def main() -> None:
    """Print one JSON line."""
    parts: dict[str, Callable[[int], object]] = {name: partial(compare_algorithms, name) for name in ALGORITHMS}
    parts |= {"gensim": compare_with_gensim, "ethernet": compare_workers}
    num_seeds = next((int(word.removeprefix("seeds=")) for word in sys.argv[1:] if word.startswith("seeds=")), 3)
    names = [word for word in sys.argv[1:] if not word.startswith("seeds=")] or list(parts)
    print(json.dumps({"benchmark": "speedups", **{name: parts[name](num_seeds) for name in names}}))


if __name__ == "__main__":
    main()
