"""The help: one screen first, and every option and setting for those who ask."""

import re
from typing import get_args

import pytest
from commands import ROOT
from composed import options

from algorithms.parts.shared_memory.layout import LayoutName
from algorithms.parts.shared_memory.precision import Precision
from algorithms.parts.shared_memory.replicas import Merging, Sharing
from harness.commands.run.help_page import GROUPS, WIDTH, description, help_page
from harness.kernels.access import LOCKING
from harness.rules import hints_of
from harness.sampling.policies import DataPolicy
from harness.settings.commented_yaml import settings
from harness.settings.docstrings import read_paragraphs
from harness.settings.option_files import find_target, list_files
from harness.terminal.commands import typed

OWN = """# Mine: an algorithm of my own.
defaults:
  - ddp
  - optimizer@second: adam
  - _self_

# samples that I like
batch_size: 7
period: 'on'  # of mine
"""


def flat(text):
    """Its words, wherever lines are broken."""
    return " ".join(text.split())


def test_the_first_screen_fits_and_lists_all_options():
    lines = help_page(["--help"]).splitlines()
    assert len(lines) <= 45 and max(map(len, lines)) <= WIDTH
    words = flat(" ".join(lines)).split()
    missing = {name for group in GROUPS if "/" not in group for name in options(group)} - set(words)
    assert not missing


def test_the_first_screen_simulates_this_machine_with_its_twin():
    assert re.findall(r"hardware=(sim_\w+) .*simulation of them", help_page(["--help"])) == ["sim_here"]


def test_each_help_command_on_the_first_screen_shows_a_different_page():
    asked = re.findall(rf"^  {typed('run')} (.*--help)", help_page(["--help"]), re.M)
    assert len({help_page(each.split()) for each in asked}) == len(asked) == 5


def test_every_option_has_a_description():
    text = flat(help_page(["all", "--help"]))
    for group in GROUPS:
        for option in options(group):
            assert flat(f"{group}={option} {description(ROOT / 'conf' / group / f'{option}.yaml')}") in text


@pytest.mark.parametrize(
    ("setting", "values"),
    [
        ("algorithm.sharing=shared", get_args(Sharing)),
        ("algorithm.merge=delta_sum", get_args(Merging)),
        ("algorithm.locking=none", LOCKING),
        ("algorithm.layout=as_given", get_args(LayoutName)),
        ("algorithm.precision=full", get_args(Precision)),
        ("data.order=index", get_args(hints_of(DataPolicy)["order"])),
    ],
)
def test_help_for_several_options_lists_their_settings_values(setting, values):
    text = flat(help_page(["algorithm=hogwild", "data=partitioned", "--help"]))
    comment = text.partition(f"{setting} ")[2].partition("=")[0]
    assert [value for value in values if value not in comment] == []


def test_parts_are_listed_with_their_settings_and_alternatives():
    text = flat(help_page(["algorithm=diloco", "--help"]))
    assert "algorithm/optimizer@algorithm.outer=nesterov" in text and "algorithm.outer.momentum=0.9" in text
    (part,) = re.findall(r"algorithm/optimizer=adamw (.*?) algorithm\.", text)
    assert [name for name in options("algorithm/optimizer") if name != "adamw" and name not in part] == []


def test_a_users_own_option_is_listed_with_what_it_changes(tmp_path, monkeypatch):
    (tmp_path / "algorithm").mkdir()
    (tmp_path / "algorithm/mine.yaml").write_text(OWN)
    arguments = ["--config-dir", str(tmp_path), "--help"]
    monkeypatch.setattr("sys.argv", ["run.py", *arguments])
    assert " mine " in flat(help_page(arguments))
    text = flat(help_page([*arguments, "algorithm=mine"]))
    for row in (
        "Mine: an algorithm of my own.",
        "algorithm.batch_size=7 samples that I like",
        "algorithm.period='on' of mine",
        "algorithm.bucket_bytes=26214400",
        "algorithm/optimizer@algorithm.second=adam",
        "algorithm.second.beta1=0.9",
    ):
        assert row in text


def test_an_option_shows_the_docstrings_of_its_code_or_of_the_option_that_it_extends():
    text = help_page(["algorithm=elastic_averaging", "--help"])
    assert "c <- c + alpha (x - c)\n               x_i <- step" in text and "Args:" not in text
    assert "Goyal et al." in help_page(["algorithm=demo", "--help"])
    assert "push-sum" not in help_page(["algorithm=gossip", "--help"]).partition("Settings")[0]


def test_no_option_shows_a_private_name_or_a_broken_paragraph():
    targets = {find_target(group, name) for group in GROUPS for name in list_files(group)}
    paragraphs = [paragraph for target in targets for paragraph in read_paragraphs(target)]
    texts = [paragraph.text for paragraph in paragraphs]
    texts += [file.read_text() for file in (ROOT / "conf").rglob("*.yaml")]  # help has the comments of the settings
    private_name = re.compile(r"(?<![\w/*})\]|])_[A-Za-z]\w*[A-Za-z0-9](?![\w/])")  # but not `_target_` or a path
    assert [name for text in texts for name in private_name.findall(text)] == []
    # Prose that is not a whole sentence has been cut, or is a formula that would be wrapped.
    prose = [paragraph.text for paragraph in paragraphs if not paragraph.is_preformatted]
    assert [text for text in prose if not re.search(r"([.:?]\)?|://\S+)$", text)] == []
    assert [paragraph.text for paragraph in paragraphs if re.match(r" \S", paragraph.text)] == []


@pytest.mark.parametrize(
    ("source", "shown"),
    [
        (b'"""My rule:\n\n    w <- 0\n"""\nraise SystemExit("\\d")\nclass Mine:\n    "My class."', True),
        (b'"""My rule."""\nclass Other: pass', False),
        (b'"""My rule."""\nclass Mine(:', False),
        (b"\xff\0", False),
        (None, False),
    ],
    ids=["valid", "without the class", "broken", "binary", "missing"],
)
def test_a_users_docstrings_are_read_without_running_the_module(source, shown, tmp_path, monkeypatch):
    (tmp_path / "algorithm").mkdir()
    (tmp_path / "algorithm/mine.yaml").write_text("# Mine.\n_target_: my_documented.Mine\nrate: 1\n")
    if source:
        (tmp_path / "my_documented.py").write_bytes(source)
    arguments = ["--config-dir", str(tmp_path), "algorithm=mine", "--help"]
    monkeypatch.setattr("sys.argv", ["run.py", *arguments])
    about = "\nMy rule:\n\n    w <- 0\n\n`Mine`: My class.\n\nSettings, with their defaults:\n" if shown else ""
    assert help_page(arguments) == f"algorithm=mine: Mine.\n{about}  algorithm.rate=1"


def test_an_experiment_shows_what_it_sets():
    text = help_page(["experiment=smallest", "--help"])
    assert "\n  problem=least_squares " in text and "\n  budget.epochs=1.0" in text


def test_values_keep_their_quotes_and_lists_are_shown_on_one_line():
    text = "a: 'on'\nb:\n  - [1, 2.0]\n  - x  # é\nc: {}  # none\nd: ${a}\n"
    assert {each.name: each.value for each in settings(text)} == {
        "a": "'on'",
        "b": "[[1, 2.0], x]",
        "c": "{}",
        "d": "${a}",
    }


def test_hints_name_the_command_in_a_form_that_works_in_the_users_shell(tmp_path, monkeypatch):
    script = tmp_path / ".venv/bin/twinclock"
    monkeypatch.setattr("harness.terminal.commands.SCRIPT", script)
    monkeypatch.chdir(ROOT)
    assert (typed("run"), typed("tune")) == ("python run.py", "python -m harness.commands.tune")  # not installed
    script.parent.mkdir(parents=True)
    script.touch(0o755)
    monkeypatch.chdir(tmp_path)
    assert typed("tune") == ".venv/bin/twinclock tune"
    assert max(map(len, help_page(["--help"]).splitlines())) <= WIDTH
    monkeypatch.setenv("PATH", str(script.parent))
    assert typed("tune") == "twinclock tune"
