"""Predicts layouts in parallel, in a pool of processes."""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cached_property

from hardware.real.cores.idle_cores import choose_job_cpus
from harness.commands.job_server import start_job_server
from harness.commands.plan.layouts import Candidate
from harness.commands.plan.question import PlanQuestion
from harness.commands.plan.simulation import Prediction, predict
from harness.environment.importing import rare_full_collections
from harness.environment.limits import count_usable_cores
from harness.environment.process_pool import ProcessPool
from harness.environment.system import is_linux
from harness.problems.without_values import make_rebuilder
from harness.runner.data_turns import take_turn_to_use

# A job is a change of the question, which can be pickled, and a layout.
PlanJob = tuple[Callable[[PlanQuestion], PlanQuestion], Candidate]
Predict = Callable[[Sequence[PlanJob]], Iterator[Prediction | str]]
MOST_WORKERS = 8
_DIED = "a process of the planner {}: give it fewer cores, as with `taskset -c 0`, if memory has run out"


def count_workers() -> int:
    """Return how many processes may predict at once; none off Linux, where each would have to import torch."""
    return min(MOST_WORKERS, count_usable_cores()) if is_linux() else 0


@contextmanager
def predicting(question: PlanQuestion) -> Iterator[Predict]:
    """Yield a function that predicts jobs, in their order."""
    if count_workers() < 2 or _is_users_script():
        yield lambda jobs: (predict(change(question), layout) for change, layout in jobs)
        return
    cores = choose_job_cpus(count_workers())
    with ProcessPool(_Predictor(question), cores=cores, context=start_job_server(), death_message=_DIED) as pool:
        yield pool.run_in_order


def _is_users_script() -> bool:
    """Return whether the main module is a user's script, which each process of a pool would run again."""
    spec = getattr(sys.modules["__main__"], "__spec__", None)
    return spec is None or not spec.name.startswith(("harness.", "experiments."))


class _Predictor:
    """Predicts jobs in a process of the pool. That builds the problem anew, since fake tensors cannot be pickled."""

    def __init__(self, question: PlanQuestion) -> None:
        self._build_problem = make_rebuilder(question.setup.problem)
        self._rest = replace(question, setup=replace(question.setup, problem=None))  # type: ignore[arg-type]

    @cached_property
    def _question(self) -> PlanQuestion:
        problem = self._build_problem()
        with take_turn_to_use(problem):
            _ = problem.num_samples  # this loads the data
        return replace(self._rest, setup=replace(self._rest.setup, problem=problem))

    def __call__(self, job: PlanJob) -> Prediction | str:
        change, layout = job
        with rare_full_collections():
            return predict(change(self._question), layout)
