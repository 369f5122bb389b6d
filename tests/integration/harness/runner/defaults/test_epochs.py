"""The scaling of a built-in problem gives many workers a rate and a budget with which they reach its target."""

import pytest
from composed import summarize


@pytest.mark.slow(except_for=["least_squares-2"])
@pytest.mark.parametrize(
    ("problem", "workers"),
    [("least_squares", 2), ("least_squares", 14), ("svm", 14), ("cnn", 14), ("resnet20", 8), ("transformer", 2)],
)
def test_default_rows_reach_the_target(problem, workers):
    typed = ["algorithm=all_reduce", "hardware=sim_ethernet", "hardware/compute=fixed", "budget.observations=4"]
    assert summarize(*typed, f"problem={problem}", f"hardware.num_workers={workers}")["target/reached"]
