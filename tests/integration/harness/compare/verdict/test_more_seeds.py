"""The command that an undecided sweep prints trains only the new seeds of the rows in question."""

import re
import shlex

import pytest
from commands import command


@pytest.mark.slow
def test_the_printed_command_extends_a_sweep_that_named_no_seed(tmp_path):
    small = ["problem=least_squares", "problem.samples=200", "problem.features=4", "problem.condition=3"]
    small += ["hardware=sim_ethernet", "hardware.num_workers=2", "budget.until_target=true", "budget.observations=2"]
    small += ["algorithm=all_reduce", "target.loss=0.1", "baseline=none", "tracking=files", "hydra.sweeper.n_jobs=1"]
    first = command("-m", *small, "algorithm.learning_rate=0.1,0.103,0.05", runs_dir=tmp_path)
    (printed,) = re.findall(r"^doubt +One seed cannot .*5 seeds.*\nnext .*? (-m .*)", first.stdout, re.M)
    second = command(*shlex.split(printed))
    assert second.returncode == 0 and "grows from 3 to 11 jobs" in second.stdout, second.stdout + second.stderr
    assert "one seed" not in second.stdout and len(list(tmp_path.rglob("manifest.json"))) == 11
    *overrides, _, resume = shlex.split(printed)
    assert "11 jobs finished" in command("-m", resume).stdout
    assert "from 0 to 10" in command(*overrides, "+hydra.sweeper.only_like=[11]", resume).stderr
    assert "grows from 11 to 15 jobs" in command(*overrides, resume).stdout
