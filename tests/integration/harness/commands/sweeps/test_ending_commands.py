"""The commands at the end of a sweep and of a tuning run as they are printed."""

import re
import shlex

import pytest
from commands import python

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[16]", "hardware=sim_ethernet", "hardware/compute=fixed"]
ONE_RATE = ["algorithm=all_reduce", "algorithm.learning_rate=0.05", "hardware.num_workers=2,4"]
ROWS = ["algorithm=all_reduce,local_sgd", "hardware.num_workers=2", "target.loss=1.5"]
STUDIES = {  # the command, and the labels of the lines that must have a command
    "sweep": (["run", "-m", *ONE_RATE, "budget.epochs=2"], ["next", "details"]),
    "tuning": (["tune", "--seeds", "1", *ROWS, "budget.epochs=4"], ["to repeat"]),
}


def run_twinclock(words, folder):
    done = python("-c", "from harness.commands.dispatch import main\nmain()", *words, cwd=folder)
    assert done.returncode == 0, done.stderr
    return done.stdout.rpartition("\n\n")[2]


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("study", STUDIES)
def test_each_printed_command_runs(tmp_path, study):
    words, labels = STUDIES[study]
    ending = run_twinclock([*words, *SMALL, "tracking=files"], tmp_path)
    assert ending.startswith("conclusion") and len(ending.splitlines()) <= 12, ending
    commands = dict(re.findall(r"^(.+?)  .*?twinclock (.*)", ending, re.M))
    assert commands.keys() >= set(labels), ending
    for command in commands.values():
        run_twinclock(shlex.split(command), tmp_path)
