"""The garbage collector scans no old object while real workers train."""

import gc
from dataclasses import dataclass, replace

import pytest
from composed import setup

from algorithms.base import Algorithm
from harness.environment import importing
from harness.runner.program.making import make_program


@dataclass(frozen=True)
class LooksForItsProblem(Algorithm):
    """Reports whether a full collection would scan the problem, which is older than the training."""

    synchronous = True
    in_threads: bool = False

    def releases_gil(self, problem):
        return self.in_threads

    def train(self, worker, problem):
        worker.conclude("toy/is_scanned", any(type(tracked) is type(problem) for tracked in gc.get_objects()))


@pytest.mark.parametrize("in_threads", [False, True])
def test_real_workers_train_with_the_old_objects_frozen(in_threads):
    run = setup("algorithm=sgd", "problem=digits_mlp", "hardware=cpu", "hardware.num_workers=1", "tracking=none")
    run = replace(run, algorithm=LooksForItsProblem(0.1, 15, in_threads))
    execution = run.machine.execute(make_program(run), lambda samples: None)
    assert execution.failure is None and execution.metrics["toy/is_scanned"] is False
    assert gc.get_freeze_count() <= importing.MOST_IMMORTALS


def test_the_objects_that_python_3_12_freezes_by_itself_do_not_keep_others_frozen(monkeypatch):
    count_frozen = gc.get_freeze_count
    monkeypatch.setattr(gc, "get_freeze_count", lambda: count_frozen() + 375)
    with importing.old_objects_at_rest():
        assert count_frozen() > importing.MOST_IMMORTALS
    assert count_frozen() < importing.MOST_IMMORTALS
