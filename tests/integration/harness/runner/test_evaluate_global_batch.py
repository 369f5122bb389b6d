"""A run records its global batch, which its counters do not give if its last step is short."""

import io

import pytest
from composed import setup
from rich.console import Console

from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.terminal.progress import Progress

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[8,8,8]", "hardware=sim_ethernet", "hardware.num_workers=4"]
SMALL += ["algorithm.batch_size=100", "budget.epochs=0.35", "budget.observations=1", "target.loss=null"]


@pytest.mark.slow(except_for=["all_reduce", "parameter_server"])
@pytest.mark.parametrize(
    ("overrides", "samples"),
    [
        pytest.param(["algorithm=all_reduce"], 400, id="all_reduce"),
        pytest.param(["algorithm=parameter_server"], 100, id="parameter_server"),
        pytest.param(["algorithm=pipeline"], 100, id="pipeline"),
        pytest.param(["algorithm=federated", "algorithm.batch_size=5"], 50, id="federated"),
    ],
)
def test_a_run_records_the_samples_of_a_whole_step(overrides, samples):
    composed = setup(*SMALL, "tracking=none", *overrides)
    outcome = execute_setup(composed, describe_run(composed, {}, None), "", Progress(Console(file=io.StringIO())))
    assert outcome.summary["run/global_batch"] == samples
