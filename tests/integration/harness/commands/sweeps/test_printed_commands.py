"""The commands at the end of a sweep and of a tuning run as they are printed."""

import re
import shlex

import pytest
from commands import python

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[16]", "hardware=sim_ethernet", "hardware/compute=fixed"]
STUDIES = {
    "seeds": ["run", "-m", "algorithm=all_reduce,ddp", "hardware.num_workers=2", "target.loss=1.5", "baseline=none"],
    "rates": ["run", "-m", "algorithm=all_reduce", "algorithm.learning_rate=0.05", "hardware.num_workers=2,4"],
    "tuning": ["tune", "--seeds", "1", "algorithm=all_reduce,ddp", "hardware.num_workers=2", "target.loss=2.0"],
}


def run_twinclock(words, folder):
    done = python("-c", "from harness.commands.dispatch import main\nmain()", *words, cwd=folder)
    assert done.returncode == 0, done.stderr
    return done.stdout.rpartition("\n\n")[2]


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("study", STUDIES)
def test_each_printed_command_runs(tmp_path, study):
    ending = run_twinclock([*STUDIES[study], *SMALL, "budget.epochs=2", "tracking=files"], tmp_path)
    assert ending.startswith("conclusion") and re.search("^next ", ending, re.M), ending
    assert len(ending.splitlines()) <= 12
    commands = re.findall(r"twinclock (\w+ .*)", ending)
    assert len(commands) == 2, ending
    for command in commands:
        run_twinclock(shlex.split(command), tmp_path)
