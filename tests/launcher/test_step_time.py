"""The time of a script's step does not hide an exchange that happens only now and then."""

from itertools import accumulate

import pytest

from hardware.launcher.common.attempt import ScriptAttempt
from hardware.periods import Sent
from harness.commands.launch.step_time import step_time

BOTH = frozenset([frozenset((0, 1))])
NOTHING, SOME, MORE = Sent(0, frozenset()), Sent(100, BOTH), Sent(900, BOTH)
LOCAL_SGD = """
    import torch, torch.distributed as dist
    dist.init_process_group("gloo")
    weights = torch.nn.Parameter(torch.ones(250_000))
    optimizer = torch.optim.SGD([weights], lr=0.1)
    for step in range(1, 100):
        (loss := weights.sum()).backward()
        dist.all_reduce(loss.detach())
        optimizer.step()
        if step % 4 == 0:
            dist.all_reduce(weights.data)
"""


def of(sent, is_cut=True):
    """A step takes a second, and ten if it sends more."""
    times_s = [10.0 if each is MORE else 1.0 for each in sent]
    return step_time(times_s[1:], ScriptAttempt(steps_s=[*accumulate(times_s)], sent=[sent, sent]), is_cut)


def test_equal_steps_have_their_median_whatever_the_first_two_send():
    assert of([MORE, MORE, SOME, SOME]) == {"perf/step_s": 1.0}


@pytest.mark.parametrize("usual", [NOTHING, SOME])
def test_only_whole_periods_count(usual):
    assert of([usual, usual, MORE] * 3 + [usual]) == {"perf/step_s": 4.0, "perf/period": 3, "perf/mean_of_steps": 6}


@pytest.mark.parametrize("sent", [[NOTHING] * 9, [SOME] * 5 + [MORE] + [SOME] * 2, [SOME, SOME, SOME, MORE]])
def test_a_script_that_was_stopped_before_its_period_showed_has_no_figure(sent):
    assert [*of(sent)] == ["run/warning"]


def test_a_script_that_has_ended_has_the_mean_of_steps_that_differ():
    assert of([SOME] * 4 + [MORE], is_cut=False) == {"perf/step_s": 4.0, "perf/mean_of_steps": 3}


def test_a_step_that_sends_more_in_the_usual_time_leaves_the_median():
    sent = [SOME] * 5 + [Sent(101, BOTH)] + [SOME] * 2
    assert of(sent) == {"perf/step_s": 1.0}


def test_groups_that_never_reach_each_other_have_no_figure():
    halves = [[Sent(100, frozenset([frozenset(pair)]))] * 4 for pair in ((0, 1), (0, 1), (2, 3), (2, 3))]
    assert [*step_time([1.0] * 3, ScriptAttempt(steps_s=[1.0, 2.0, 3.0, 4.0], sent=halves), True)] == ["run/warning"]


@pytest.mark.slow
@pytest.mark.parametrize("hardware", ["sim_ethernet_1g", pytest.param("cpu", marks=pytest.mark.slow)])
def test_the_period_of_a_script_is_found(launch, hardware):
    run = launch(LOCAL_SGD, f"--hardware {hardware} --num-workers 2 --steps 11")
    assert run.summary["perf/period"] == 4 and "mean of 2 periods of 4 steps" in run.words
    assert hardware == "cpu" or run.summary["perf/step_s"] > 1e6 / 1.25e8 / 4


def test_fake_steps_before_the_first_exchange_predict_nothing(launch):
    run = launch(LOCAL_SGD, "--hardware sim_ethernet_1g --num-workers 2 --fake")
    assert "predicted/step_s" not in run.summary and "raise --steps" in run.words
