"""A first run prints little: one note on its defaults, and a short summary. `twinclock show` prints the rest."""

import re

import pytest
from commands import command, module
from composed import setup

from harness.runner.advice.better_problem import describe_better_problem, suggest_gaining_run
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
    assert re.search(r"speedup .*not tuned", done.stdout)
    assert re.search(r"slower .*only one worker.*communication", done.stdout)
    assert re.search(r"^  details +.*show$", done.stdout, re.M)

    details = module(SHOW, cwd=tmp_path)
    assert details.returncode == 0, details.stderr
    assert {*list_labels(details.stdout)} - {*labels} >= {"servers", "network", "baseline"}
    assert "better" not in list_labels(details.stdout), "one worker gains on no problem"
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
    run = setup("algorithm=pipeline", "hardware=sim_ethernet", "algorithm/optimizer=adam")
    notes = ["a=1 replaces the default, since it must", "the cores are few", "b=x replaces the default, since it may"]
    joined, other = join_default_notes(run, notes)
    assert joined.startswith("defaults taken: problem=digits_mlp a=1 b=x")
    assert other == "the cores are few"


@pytest.mark.parametrize(
    ("typed", "better"),
    [
        ("algorithm=hogwild", "problem=word2vec"),
        ("algorithm=ddp", "problem=mnist1d"),
        ("algorithm=ddp problem=digits_mlp", ""),
        ("algorithm=hogwild problem.synthetic_samples=1000", ""),
        ("algorithm=ddp target.loss=0.3", ""),
        ("algorithm=ddp hardware=sim_dgx", ""),
        ("experiment=digits_adamw", ""),
    ],
)
def test_a_better_problem_is_named_only_in_place_of_the_default(typed, better):
    line = describe_better_problem(setup("hardware=sim_numa2", *typed.split()), throughput=0.3)
    assert line.partition(" ")[0] == better


@pytest.mark.parametrize(
    ("typed", "throughput"),
    [
        ("algorithm=svrg", 0.4),
        ("algorithm=pipeline", 0.3),
        ("algorithm=federated", 0.3),
        ("algorithm=hogwild algorithm.locking=global_spin", 0.3),
        ("algorithm=ddp", 0.001),
        ("algorithm=parameter_server hardware.num_workers=1", 0.5),
    ],
)
def test_no_problem_is_named_on_which_the_run_would_lose_too(typed, throughput):
    assert describe_better_problem(setup("hardware=sim_numa2", *typed.split()), throughput) == ""


@pytest.mark.parametrize(
    ("typed", "throughput", "settings"),
    [
        ("algorithm=hogwild", 0.05, "algorithm.sharing=replica_per_node data=sharded_per_node"),
        (
            "algorithm=hogwild hardware=sim_epyc hardware.num_workers=128",
            0.8,
            "algorithm.sharing=replica_per_node algorithm.merge_every=2048 data=sharded_per_node",
        ),
        ("algorithm=hogwild hardware=sim_numa4", 0.05, "problem=word2vec"),
        ("algorithm=hogwild hardware.memory.pin_policy=fill", 0.05, "problem=word2vec"),
        ("algorithm=hogwild hardware=numa2 hardware.num_workers=2 hardware.pinning=false", 0.5, "problem=word2vec"),
        ("algorithm=hogwild algorithm.sharing=replica_per_node", 0.9, "problem=word2vec"),
        ("algorithm=svrg", 0.4, "algorithm=hogwild problem=word2vec"),
        ("algorithm=ddp", 0.3, "problem=mnist1d"),
        ("algorithm=pipeline", 0.3, "algorithm=all_reduce problem=mnist1d"),
        ("algorithm=ddp", 0.001, ""),
        ("algorithm=federated", 0.3, ""),
        ("algorithm=hogwild algorithm.locking=global_spin", 0.3, ""),
        ("algorithm=parameter_server hardware.num_workers=1", 0.5, ""),
    ],
)
def test_the_command_on_a_better_problem_is_one_that_gains(typed, throughput, settings):
    assert suggest_gaining_run(setup("hardware=sim_numa2", *typed.split()), throughput) == settings.split()
