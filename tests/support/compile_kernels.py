"""Compiles the native code that tests need before they run, so that no test waits for it or counts it as its time.

    python tests/support/compile_kernels.py usual    # for `make test`
    python tests/support/compile_kernels.py all      # for the other folders too

Each entry is a short run. Code that no entry needs is compiled by the first test that needs it.
"""

import os
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from itertools import product
from multiprocessing import get_context

os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # the tests reuse the bytecode of all that is imported here
sys.dont_write_bytecode = False

SPARSE = "problem.synthetic_samples=200 problem.synthetic_features=50 problem.synthetic_nonzeros_per_sample=5"
DENSE = "problem=least_squares problem.samples=100 problem.features=5"
FACTORS = (
    "problem=matrix_completion problem.synthetic_users=30 problem.synthetic_items=20 problem.synthetic_ratings=300"
)
DOUBLE = "problem.dtype=float64"
CLOCKS = ("hardware=sim_numa2", "hardware=cpu")
MESSAGES = "algorithm=ddp problem=digits_mlp hardware=sim_ethernet"  # the network's solver, and the C++ of the meter
USUAL = (f"algorithm=hogwild {SPARSE}", f"algorithm=hogwild {DENSE} {DOUBLE}")
OTHERS = (
    f"algorithm=hogwild {SPARSE} {DOUBLE}",
    f"algorithm=hogwild {DENSE}",
    f"algorithm=hogwild {FACTORS}",
    f"algorithm=hogwild {FACTORS} {DOUBLE}",
    f"algorithm=hogwild {SPARSE} {DOUBLE} algorithm.sharing=hot_replica",
    f"algorithm=svrg {DENSE} {DOUBLE}",
    f"algorithm=sgld {DENSE} {DOUBLE}",
    f"algorithm=coordinate_descent {DENSE} {DOUBLE}",
    f"algorithm=dual_coordinate_descent {SPARSE} {DOUBLE} problem.l2=0.01",
)
GPU = "the simulated GPU"


def compile_for(settings):
    """Compile what a run with these settings needs, by doing it."""
    from composed import execution

    from hardware.launcher.simulated.cuda import library

    if settings == GPU:
        with suppress(library.NoGpus):  # its tests are skipped without a compiler
            library._compile_sources()
    else:
        execution(*settings.split(), "hardware.num_workers=2", "budget.epochs=1", "budget.observations=1")


def warm_up():
    import warm_imports  # noqa: F401


if __name__ == "__main__":
    kernels, others = {"usual": (USUAL, [MESSAGES]), "all": (USUAL + OTHERS, [GPU, MESSAGES])}[sys.argv[1]]
    runs = [*others, *map(" ".join, product(kernels, CLOCKS))]
    warm_up()  # before the pool starts, so that only one process compiles the bytecode of the libraries
    context = get_context("fork" if sys.platform == "linux" else "spawn")  # macOS cannot fork torch safely
    with ProcessPoolExecutor(2, context, initializer=warm_up) as pool:
        list(pool.map(compile_for, runs))
