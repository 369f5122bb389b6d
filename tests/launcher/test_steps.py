"""The steps of scripts that have no optimizer of torch, or that mark their steps."""

import pytest
import torch

import twinclock
from hardware.launcher.common import steps as counting
from hardware.launcher.common.steps import StepCounter

OWN_UPDATES = """
    import torch
    weight = torch.ones(8, 8, requires_grad=True)
    for step in range(200):
        (weight @ weight).sum().backward()
        with torch.no_grad():
            weight -= 1e-9 * weight.grad
        weight.grad = None
        print(step)
"""


@pytest.fixture
def steps():
    backward, found = torch.autograd.backward, StepCounter(lambda _: None, limit=1000)
    yield found
    found.close()
    assert torch.autograd.backward is backward


def in_place(weight):
    with torch.no_grad():
        weight -= weight.grad


def through_data(weight):
    weight.data -= weight.grad
    weight.grad.zero_()


@pytest.mark.parametrize("update", [in_place, through_data])
def test_an_update_ends_a_step_and_a_micro_batch_does_not(update, steps, monkeypatch, capsys):
    monkeypatch.setattr(counting, "has_optimizer", lambda: False)  # other tests may have left some
    weight = torch.ones(2, requires_grad=True)
    for step in range(4):
        for _ in range(3):
            (2 * weight).sum().backward()
            assert steps.count == step
        update(weight)
    assert capsys.readouterr().err.count("twinclock.mark_step()") == 1


def test_a_script_whose_optimizer_never_steps_is_told_early(steps, capsys):
    optimizer = torch.optim.SGD([weight := torch.ones(2, requires_grad=True)])
    for _ in range(70):
        weight.sum().backward()
        optimizer.zero_grad()
    assert steps.count == 0 and capsys.readouterr().err.count("no step has ended in 64 backward passes") == 1


def test_only_marks_count_from_the_first_one_on(steps):
    optimizer = torch.optim.SGD([torch.ones(2, requires_grad=True)])
    for inner_steps in (1, 5, 0):
        for _ in range(inner_steps):
            optimizer.step()
        twinclock.mark_step()
    assert steps.count == 3


@pytest.mark.slow
def test_fake_stops_a_script_without_an_optimizer(launch, monkeypatch):
    monkeypatch.setattr(counting, "has_optimizer", lambda: False)  # ranks inherit those of other tests
    done = launch(OWN_UPDATES, "--num-workers 1 --fake")
    assert done.lines[-1] == "[rank0] 3" and done.summary["predicted/step_s"] > 0, done.words


@pytest.mark.slow(except_for=[""])
@pytest.mark.parametrize("mark", ["", "; import twinclock; twinclock.mark_step()"])
def test_the_real_twin_finds_the_same_steps(mark, launch):
    done = launch(OWN_UPDATES.replace("print(step)", f"print(step){mark}"), "--hardware cpu --num-workers 1 --steps 3")
    assert done.lines[-1] == "[rank0] 2" and done.summary["progress/update"] == 3, done.words
