"""Predicts layouts in parallel, in processes that are forked once the problem is loaded and the simulator is warm."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from harness.commands.plan.layouts import Layout
from harness.commands.plan.question import Question
from harness.commands.plan.simulation import Prediction, predict
from harness.environment.process_pool import ProcessPool
from harness.environment.system import allowed_cpus, is_linux

Job = tuple[Callable[[Question], Question], Layout]  # a change of the question, which can be pickled, and a layout
Predict = Callable[[Sequence[Job]], Iterator[Prediction | str]]
MOST_WORKERS = 8
_DIED = "a process of the planner has died: give it fewer cores, as with `taskset -c 0`, if memory has run out"


def cores() -> list[int]:
    """Return the cores for workers; none where processes cannot be forked safely."""
    return sorted(allowed_cpus())[:MOST_WORKERS] if is_linux() else []


@contextmanager
def predicting(question: Question) -> Iterator[Predict]:
    """Yield a function that predicts jobs, in their order."""

    def predict_job(job: Job) -> Prediction | str:
        change, layout = job
        return predict(change(question), layout)

    free = cores()
    if len(free) < 2:
        yield lambda jobs: map(predict_job, jobs)
        return
    with ProcessPool(predict_job, cores=free, death_message=_DIED, start_method="fork") as pool:
        yield pool.run_in_order
