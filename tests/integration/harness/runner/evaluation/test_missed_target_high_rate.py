"""Only a run that has missed its target is told that its learning rate is high for Adam."""

import pytest
from composed import checked, setup, summarize

from harness.runner.evaluation.missed_target import describe_high_rate

ADAM = ["problem=digits_mlp", "algorithm=all_reduce", "algorithm/optimizer=adamw", "hardware=sim_ethernet"]
ADAM += ["hardware/compute=fixed", "hardware.num_workers=2", "budget.epochs=1"]


@pytest.mark.parametrize(("target", "is_reached"), [(1.0, True), (1e-6, False)])
def test_a_high_rate_is_blamed_only_for_a_missed_target(target, is_reached):
    typed = [*ADAM, "algorithm.learning_rate=0.03", f"target.loss={target}"]
    assert "learning_rate" not in " ".join(checked(*typed)[1])
    summary = summarize(*typed)
    assert summary["target/reached"] == is_reached
    assert ("algorithm.learning_rate=0.001" in summary.get("target/advice", "")) != is_reached


@pytest.mark.parametrize("typed", [[], ["algorithm.learning_rate=0.001"], ["algorithm/optimizer=sgd"]])
def test_a_default_rate_and_a_usual_one_are_not_high(typed):
    assert not describe_high_rate(setup(*ADAM, *typed))
