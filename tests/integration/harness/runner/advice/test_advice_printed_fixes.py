"""What a run tells the user to type must work as it is printed."""

import re
import shlex

import pytest
from commands import command
from composed import checked, setup

from harness.errors import UserError
from harness.runner.advice.remedies import merge_overrides

SMALL = "problem=digits_mlp problem.test_fraction=0.97 hardware=sim_numa2 hardware.num_workers=8 tracking=none"


def test_a_suggested_command_does_not_resume_the_run_that_printed_it():
    resumed = ["algorithm=ddp", "checkpoint.keep=2", "checkpoint.resume_from=1", "++resume=true"]
    assert merge_overrides(resumed, ["seed=1"]) == ["algorithm=ddp", "checkpoint.keep=2", "seed=1"]
    assert merge_overrides(["++resume=auto"], []) == ["++resume=auto"]  # another command has a run of its own


@pytest.mark.parametrize(
    "mistake",
    [
        "algorithm=choco_sgd algorithm/mixing=one_peer_exponential",
        "algorithm=all_reduce data=dirichlet data.alpha=0.001",
        "algorithm=all_reduce data=by_label data.shards=100 hardware=sim_ethernet hardware.num_workers=40",
        "algorithm=parameter_server hardware=sim_cpu",
        "algorithm=hyperparameter_search algorithm.optimizer.nesterov=true problem=digits_mlp",
        "algorithm=hogwild algorithm.layout=by_heat",
        "algorithm=hogwild algorithm.sharing=hot_replica",
        "algorithm=hogwild algorithm.locking=global_spin",
        "algorithm=hogwild algorithm.gradient_delay_s=0.1",
        "algorithm=hyperparameter_search algorithm/optimizer=adam algorithm.space.momentum=one_of(0.9)",
    ],
)
def test_the_overrides_at_the_end_of_a_refusal_mend_the_mistake(mistake):
    settings = dict(word.split("=") for word in f"{SMALL} {mistake}".split())
    with pytest.raises(UserError) as refusal:
        setup(*map("=".join, settings.items()))
    settings |= re.findall(r"([\w./]+)=([\w.]+)", str(refusal.value).rpartition(": ")[2].partition(", or ")[0])
    setup(*map("=".join, settings.items()))


def test_the_command_that_continues_after_too_many_faults_gets_past_them(tmp_path):
    timed = "hardware/compute=fixed hardware.compute.seconds_per_sample=1.0 algorithm.batch_size=1 budget.steps=4"
    faulty = "checkpoint.every_s=1 faults.times_s=[2.5] faults.max_restarts=0"
    small = "algorithm=all_reduce experiment=smallest problem.samples=200 hardware=sim_ethernet hardware.num_workers=2"
    ended = command(*f"{small} {timed} {faulty} baseline=none".split(), cwd=tmp_path)
    assert ended.returncode == 1
    printed = re.search(r"to continue .* run (.+)", ended.stdout + ended.stderr)[1]
    assert command(*shlex.split(printed), cwd=tmp_path).returncode == 0


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("algorithm=hogwild algorithm.max_grad_norm=1.0", "algorithm.max_grad_norm=1.0"),
        ("algorithm=sgd algorithm/optimizer=momentum algorithm.batch_size=1", "algorithm/optimizer"),
        ("algorithm=svrg algorithm.autocast=bfloat16 problem=digits_mlp", "problem=digits_mlp"),
    ],
)
def test_the_note_about_a_missing_kernel_names_its_cause(words, cause):
    _, notices = checked("experiment=smallest", "hardware=sim_cpu", *words.split())
    (note,) = (each for each in notices if "native kernel" in each)
    assert cause in note
