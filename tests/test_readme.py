"""The README and the pages for look-up are executed: commands, and tables of what there is."""

import re
import shlex

import pytest
from commands import command
from composed import options
from pages import page, shown

README = page("README.md")
SELDOM = "budget.observations=4"  # to evaluate a model takes longer than to train it
LITTLE = [SELDOM, "budget.epochs=0.2", "tracking=files", "baseline=none"]  # other tests have a baseline


def labels(text):
    """The lines of a summary, but for those that a busy machine adds."""
    found = [line.split()[0] for line in text.splitlines() if re.match(r"  \w", line)]
    return [label for label in found if label not in ("doubt", "uneven", "disturbed", "slower", "try")]


def test_first_command_prints_what_the_readme_shows(tmp_path):
    outcome = command("algorithm=hogwild", "hardware=numa2", SELDOM, runs_dir=tmp_path)
    assert outcome.returncode == 0, outcome.stderr
    (example,) = re.findall(r"`make run` prints:\n```text\n(.*?)```", README, re.S)
    assert labels(outcome.stdout) == labels(example)


NOT_HERE = (  # these need files, a certain processor or many minutes
    "my_study|finetune|calibrated|download|hardware.simd|hardware.pin_policy|transformer_70b"
)
SELDOM_RUN = "-m |transformer_"  # other tests do the like


def executed(line):
    usual = () if line in shown("README.md") else pytest.mark.ci
    return pytest.param(line, marks=pytest.mark.slow if re.search(SELDOM_RUN, line) else usual)


COMMANDS = shown("README.md", "docs/tutorial.md", "docs/reference/options.md", "docs/guides/clusters.md")
COMMANDS += [line for line in shown("docs/reference/metrics.md") if "budget." in line]


@pytest.mark.parametrize("line", [executed(line) for line in COMMANDS if not re.search(NOT_HERE, line)])
def test_commands_run(tmp_path, line):
    outcome = command(*shlex.split(line), *([] if "--help" in line else LITTLE), runs_dir=tmp_path)
    assert outcome.returncode == 0, outcome.stderr


def test_table_names_every_algorithm():
    (table,) = re.findall(r"^\| family \| .*?\n\n", README, re.M | re.S)
    assert sorted(set(re.findall(r"`(\w+)`", table))) == options("algorithm")


def test_is_short():
    assert len(README.splitlines()) <= 120
