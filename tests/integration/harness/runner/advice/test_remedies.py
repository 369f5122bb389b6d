"""The sequential run that is suggested after a slow run is accepted."""

import pytest
from composed import setup

from harness.runner.advice.remedies import merge_overrides, suggest_remedy


def test_the_suggested_kernel_run_does_not_evaluate_on_its_workers():
    slow = ["algorithm=ddp", "problem=least_squares", "problem.samples=53", "problem.features=6"]
    slow += ["hardware=cpu", "hardware.num_workers=2", "evaluate_on=workers"]
    remedy = suggest_remedy("epochs", setup(*slow), reached=False, is_faster_alone=False)
    suggested = setup(*merge_overrides(slow, remedy))
    assert suggested.algorithm.releases_gil(suggested.problem)


def test_the_suggested_sequential_run_gets_the_samples_of_all_workers_steps():
    slow = ["algorithm=ddp", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=4", "budget.steps=20"]
    remedy = suggest_remedy("epochs", setup(*slow), reached=False, is_faster_alone=False)
    suggested = setup(*merge_overrides(slow, remedy))
    assert suggested.num_workers == 1
    assert suggested.epochs == pytest.approx(setup(*slow).epochs, rel=0.005)  # the command has three digits
