"""A first run prints little: one note on its defaults, and a short summary. `twinclock show` prints the rest."""

import re

import pytest
from commands import command, module
from composed import setup

from harness.runner.defaults.notes import join_default_notes

SHOW = "harness.commands.show"
SHORT = ["budget.epochs=0.3", "budget.observations=2", "tracking=files"]


def list_labels(printed):
    return re.findall(r"^  (\S+(?: \S+)?)  ", printed, re.M)


@pytest.mark.slow
def test_one_worker_beside_a_server_says_why_it_is_slower_and_show_adds_the_details(tmp_path):
    typed = ["algorithm=parameter_server", "hardware=sim_ethernet", "hardware.num_workers=1"]
    done = command(*typed, *SHORT, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    labels = list_labels(done.stdout)
    assert labels[:3] == ["speedup", "slower", "try"], done.stdout
    assert "not tuned" not in done.stdout
    assert re.search(r"slower .*only one worker.*communication", done.stdout)
    assert re.search(r"^  details +.*show$", done.stdout, re.M)

    details = module(SHOW, cwd=tmp_path)
    assert details.returncode == 0, details.stderr
    assert {*list_labels(details.stdout)} - {*labels} >= {"servers", "network"}
    assert {*labels} - {*list_labels(details.stdout)} == {"details"}


@pytest.mark.slow
def test_show_prints_the_lines_of_a_launched_script(tmp_path):
    script = "import torch\nw = torch.ones(2, requires_grad=True)\nw.sum().backward()\ntorch.optim.SGD([w]).step()\n"
    (tmp_path / "train.py").write_text(script)
    done = module("harness.commands.launch", "--hardware=sim_cpu", "tracking=files", "train.py", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "steps" in list_labels(done.stderr)
    assert list_labels(module(SHOW, cwd=tmp_path).stdout) == list_labels(done.stderr)


@pytest.mark.parametrize(("arguments", "words"), [([], "runs/ has no"), (["missing"], "missing has no manifest.json")])
def test_show_refuses_a_folder_without_a_run(tmp_path, arguments, words):
    done = module(SHOW, *arguments, cwd=tmp_path)
    assert done.returncode == 1 and words in done.stderr and "Traceback" not in done.stderr


def test_the_default_problem_and_all_replaced_defaults_share_one_note():
    run = setup("algorithm=pipeline", "hardware=sim_ethernet", "algorithm/optimizer=adam", as_typed=True)
    notes = ["a=1 replaces the default, since it must", "the cores are few", "b=x replaces the default, since it may"]
    joined, other = join_default_notes(run, notes)
    assert joined.startswith("defaults taken: problem=mnist1d a=1 b=x")
    assert other == "the cores are few"
