"""Predicts layouts in parallel, in processes that are forked once the problem is loaded and the simulator is warm."""

import multiprocessing
import signal
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from typing import Any

from harness.commands.plan.layouts import Layout
from harness.commands.plan.question import Question
from harness.commands.plan.simulation import Prediction, predict
from harness.environment.parent import die_with_parent
from harness.environment.system import allowed_cpus, is_linux, pin
from harness.errors import UserError

Job = tuple[Callable[[Question], Question], Layout]  # a change of the question, which can be pickled, and a layout
Predict = Callable[[Sequence[Job]], Iterator[Prediction | str]]
MOST_WORKERS = 8

_question: Question  # set in each worker process


def cores() -> list[int]:
    """Return the cores for workers; none where processes cannot be forked safely."""
    return sorted(allowed_cpus())[:MOST_WORKERS] if is_linux() else []


@contextmanager
def predicting(question: Question) -> Iterator[Predict]:
    """Yield a function that predicts jobs, in their order."""
    if len(free := cores()) < 2:
        yield lambda jobs: (predict(change(question), layout) for change, layout in jobs)
        return
    context = multiprocessing.get_context("fork")
    pool = ProcessPoolExecutor(len(free), context, _begin, (question, free, context.Value("i", 0)))
    try:
        yield lambda jobs: pool.map(_predict, jobs)
    except BrokenProcessPool as error:
        fix = "give it fewer cores, as with `taskset -c 0`, if memory has run out"
        raise UserError(f"a process of the planner has died: {fix}") from error
    finally:
        for process in [*(pool._processes or {}).values()]:
            process.kill()
        pool.shutdown(cancel_futures=True)


def _begin(question: Question, free: list[int], count: Any) -> None:
    global _question
    _question = question
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent ends its workers
    with count.get_lock():  # a simulation stays on the core on which it begins
        pin({free[count.value]})
        count.value += 1
    die_with_parent()


def _predict(job: Job) -> Prediction | str:
    return predict(job[0](_question), job[1])
