"""Measures how native kernels scale over the threads of this machine. It needs idle cores.

    python -m experiments.benchmarks.hogwild_cores word2vec [--repeats 7]
    python -m experiments.benchmarks.hogwild_cores crowd [--repeats 7] [algorithm=svrg ...]

`word2vec` goes over 2, 4, 8 and so on up to all cores. For each number it gives Hogwild's speedup to the target, its
throughput and its share of `other` time. Beside them stands what gensim gains from as many threads on the same
sentences, which needs `pip install gensim`. The targets are 0.95 of gensim's gain, and 3% of `other` time.

`crowd` gives the throughput up to the target of 64 threads over that of 2, on logistic regression. On two cores that
shows what the harness costs for each thread, and the target is 0.7. We measured 0.94 on a Xeon (2.0 GHz).

The runs take turns, and each figure is the median of the repeats.
"""

import argparse
import json
import statistics
from collections import defaultdict
from importlib.util import find_spec
from typing import Any

from experiments.benchmarks.speedups import list_sentences, set_up_run, time_gensim, train_setup
from experiments.sweeping import short
from harness.problems.built_in.word2vec import Word2Vec
from harness.runner.baselines.setups import make_baseline

HOGWILD = ("algorithm=hogwild", "hardware=cpu")
REGRESSION = (*HOGWILD, "problem=logistic_regression")
WORD2VEC = (*HOGWILD, "problem=word2vec", "budget.epochs=1")
CROWD = 64
RATE = "target/samples_per_s"


def list_worker_counts(num_cores: int) -> list[int]:
    """Return the powers of two from 2 on that are below the number of cores, and that number.

    >>> list_worker_counts(2), list_worker_counts(14)
    ([2], [2, 4, 8, 14])
    """
    return [*(2**power for power in range(1, (num_cores - 1).bit_length())), num_cores]


def compare_with_gensim(repeats: int, overrides: list[str]) -> dict[str, Any]:
    """Return our gains and gensim's, by the number of workers."""
    on_all_cores = set_up_run(*WORD2VEC, *overrides)
    assert isinstance(on_all_cores.problem, Word2Vec)
    sentences = list_sentences(on_all_cores.problem)
    figures: dict[int, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for _ in range(repeats):
        baseline = train_setup(make_baseline(on_all_cores))
        gensim_s = 0.0  # gensim's time on one thread, which is measured once in each repeat
        for count in list_worker_counts(on_all_cores.num_workers):
            run = train_setup(set_up_run(*WORD2VEC, *overrides, f"hardware.num_workers={count}"))
            gensim_s = gensim_s or time_gensim(sentences, 1)
            figures[count]["speedup"].append(baseline["target/time_s"] / run.get("target/time_s", float("inf")))
            figures[count]["throughput"].append(run["perf/samples_per_s"] / baseline["perf/samples_per_s"])
            figures[count]["other_frac"].append(run["perf/other_frac"])
            figures[count]["gensim"].append(gensim_s / time_gensim(sentences, count))
    results = {}
    for count, columns in figures.items():
        medians = {name: statistics.median(values) for name, values in columns.items()}
        results[str(count)] = medians | {"over_gensim": medians["speedup"] / medians["gensim"]}
    return results


def compare_crowd(repeats: int, overrides: list[str]) -> dict[str, Any]:
    """Return the throughput of many threads over that of two, with the ratio of each repeat."""
    pair = set_up_run(*REGRESSION, *overrides, "hardware.num_workers=2")
    crowd = set_up_run(*REGRESSION, *overrides, f"hardware.num_workers={CROWD}")
    train_setup(pair)  # warm-up
    ratios = [train_setup(crowd)[RATE] / train_setup(pair)[RATE] for _ in range(repeats)]
    return {"ratio": statistics.median(ratios), "ratios": ratios}


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["word2vec", "crowd"])
    parser.add_argument("overrides", nargs="*")
    parser.add_argument("--repeats", type=int, default=7)
    options = parser.parse_intermixed_args()
    if options.what == "word2vec" and find_spec("gensim") is None:
        parser.error("word2vec is compared with gensim: run pip install gensim")
    compare = compare_with_gensim if options.what == "word2vec" else compare_crowd
    print(json.dumps({"benchmark": "hogwild_cores", options.what: short(compare(options.repeats, options.overrides))}))


if __name__ == "__main__":
    main()
