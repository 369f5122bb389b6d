"""A simulation is refused if its steps depend on a global variable that its ranks would share, and only then."""

from types import SimpleNamespace

import pytest
import torch
from own_losses import by_pytorch, padded, problem_of, tagger, tokens
from own_models import assert_equal, by_twinclock, checked
from torch import nn

from harness.errors import UserError

DATA = padded()
STATE = SimpleNamespace(step=0, mean=torch.zeros((), dtype=torch.float64), history=[], cache={})
FEATURES = {}
step = 0


class Reversal(torch.autograd.Function):
    calls = 0

    @staticmethod
    def forward(ctx, scores):
        Reversal.calls += 1
        return scores.clone()

    @staticmethod
    def backward(ctx, gradient):
        return -min(1, Reversal.calls / 3) * gradient


def warmed_up(scores, labels):
    global step
    step += 1
    return tokens(scores, labels) + min(1, step / 3) * scores.square().mean()


def switching_late(scores, labels):
    STATE.step += 1
    return tokens(scores, labels, label_smoothing=0.1 if STATE.step > 5000 else 0.0)


def centred(scores, labels):
    STATE.mean.lerp_(scores.detach().mean(), 0.5)
    return tokens(scores, labels) + (scores - STATE.mean.clone()).square().mean()


def reversed_in_backward(scores, labels):
    return tokens(Reversal.apply(scores), labels)


def logging(scores, labels):
    STATE.step += 1
    STATE.history.append(scores.detach())
    return tokens(scores, labels) * STATE.cache.setdefault(len(labels), 1.0)


class Distilling(nn.Module):
    def __init__(self, reads):
        super().__init__()
        self.teacher = tagger().requires_grad_(False)
        self.teacher[-1].register_forward_hook(lambda layer, inputs, output: FEATURES.update(teacher=output))
        self.student = tagger(nn.Tanh())
        self.reads = reads

    def forward(self, inputs):
        self.teacher(inputs)
        return self.student(inputs) + (FEATURES["teacher"] if self.reads else 0)


@pytest.mark.parametrize(
    ("loss", "name"),
    [
        (warmed_up, "step"),
        (switching_late, "STATE.step"),
        (centred, "STATE.mean"),
        (reversed_in_backward, "Reversal.calls"),
    ],
)
def test_a_simulation_is_refused_with_the_name_of_a_variable_that_changes_its_steps(loss, name):
    with pytest.raises(UserError, match=rf"global state that each pass changes \(\S*\.{name}\)"):
        checked(problem_of(tagger(), DATA, loss), "algorithm=ddp")


def test_real_workers_are_not_refused():
    checked(problem_of(tagger(), DATA, warmed_up), "algorithm=ddp", "hardware=cpu")


def test_variables_that_only_log_or_cache_need_no_change():
    weights = by_twinclock(problem_of(tagger(), DATA, logging), "algorithm=ddp")
    assert_equal(weights, by_pytorch(tagger(), DATA, tokens))
    assert STATE.step < 1000  # the check has put back the late step that it tried


ROW = torch.zeros_like(DATA.tensors[0][0])
ROW_ARRAY = ROW.numpy()
OPENED = SimpleNamespace(part=None, labels=None, reads=0)


class Staging(torch.utils.data.Dataset):
    """Reads through a global row and a global cache of its last part, and counts its reads."""

    def __len__(self):
        return len(DATA)

    def __getitem__(self, index):
        OPENED.reads += 1
        if OPENED.part != index // 2:
            OPENED.part = index // 2
            OPENED.labels = DATA.tensors[1][index // 2 * 2 :][:2]
        ROW_ARRAY[:] = DATA.tensors[0][index].numpy()
        return ROW.clone(), OPENED.labels[index % 2]


def test_the_check_neither_refuses_nor_damages_the_global_caches_of_a_dataset():
    weights = by_twinclock(problem_of(tagger(), Staging(), tokens), "algorithm=ddp")
    assert_equal(weights, by_pytorch(tagger(), DATA, tokens))


@pytest.mark.parametrize(("algorithm", "reads"), [("ddp", True), ("fsdp", False)])
def test_a_hook_may_store_features_if_no_other_rank_can_replace_them_before_they_are_read(algorithm, reads):
    weights = by_twinclock(problem_of(Distilling(reads), DATA, tokens), f"algorithm={algorithm}")
    assert_equal(weights, by_pytorch(Distilling(reads), DATA, tokens))


@pytest.mark.parametrize("chosen", ["algorithm=fsdp", "algorithm=local_sgd algorithm/inner=fsdp"])
def test_features_that_another_rank_would_replace_are_refused(chosen):
    with pytest.raises(UserError, match=r"FEATURES\.teacher"):
        checked(problem_of(Distilling(reads=True), DATA, tokens), *chosen.split())
