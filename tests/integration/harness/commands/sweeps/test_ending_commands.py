"""The commands at the end of a sweep and of a tuning run as they are printed."""

import re
import shlex

import pytest
import wandb_server
from commands import python

SMALL = "problem=digits_mlp problem.hidden_sizes=[16] hardware/compute=fixed hardware=sim_ethernet"
SERVER = f"{SMALL} algorithm=parameter_server"
ONE_RATE = f"{SMALL} algorithm=all_reduce algorithm.learning_rate=0.05"
PERIODS = f"{SMALL} algorithm=local_sgd algorithm.period=2,4"
NETWORKS = f"{SERVER} hardware.network.bandwidth_bytes_per_s=1e5,1e8"
PROBLEMS = SERVER.replace("[16]", "[8],[16]")
TUNED = f"{SMALL} algorithm=all_reduce,local_sgd algorithm.batch_size=64"
TWINS = "problem=digits_mlp algorithm=all_reduce hardware=cpu,sim_cpu"
SHORT = "hardware.num_workers=2 target.loss=1.5 budget.epochs=2"
STUDIES = {  # the command, and the words of the doubt that its `next` command removes
    "workers at one rate": (f"run -m {ONE_RATE} hardware.num_workers=2,4 budget.epochs=2", "Tune the rates"),
    "one seed": (f"run -m {PERIODS} {SHORT}", "One seed cannot"),
    "missed target": (f"run -m {SERVER} hardware.num_workers=2,4 target.loss=0.9 budget.epochs=1", "still falling"),
    "networks": (f"run -m {NETWORKS} {SHORT}", ""),
    "problems": (f"run -m {PROBLEMS} {SHORT}", ""),
    "twins": (f"run -m {TWINS} {SHORT}", ""),
    "tuning": (f"tune --seeds 2 {TUNED} hardware.num_workers=2 target.loss=1 budget.epochs=6", "seeds cannot separate"),
}


def run_twinclock(command, folder, **environment):
    """Run a command without the program's name, and return the last paragraph of its output."""
    program = "from harness.commands.dispatch import main\nmain()"
    done = python("-c", program, *shlex.split(command), cwd=folder, **environment)
    assert done.returncode == 0, done.stderr
    return done.stdout.rpartition("\n\n")[2]


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("study", STUDIES)
def test_each_printed_command_runs(tmp_path, study):
    command, doubt = STUDIES[study]
    ending = run_twinclock(command, tmp_path)
    assert ending.startswith("conclusion") and len(ending.splitlines()) <= 12, ending
    assert len(re.sub("(twinclock|wandb) .*", "", ending).split()) <= 100, ending
    assert doubt in ending and ending.count("wandb leet") == 1, ending
    assert (tmp_path / re.search("^report +(.*)", ending, re.M)[1]).is_file()
    assert any((tmp_path / re.search("wandb leet (.*)", ending)[1]).iterdir())  # the viewer itself needs a terminal
    commands = dict(re.findall(r"^(\w.+?)  .*?twinclock (.*)", ending, re.M))
    with wandb_server.serving() as server:
        uploaded = run_twinclock(commands.pop("to upload"), tmp_path, **wandb_server.environment(server, tmp_path))
    assert "dashboard   http" in uploaded
    if doubt:
        assert doubt not in run_twinclock(commands.pop("next"), tmp_path)
    assert commands.keys() & {"details", "to repeat"}, ending
    for command in commands.values():
        run_twinclock(command, tmp_path)
