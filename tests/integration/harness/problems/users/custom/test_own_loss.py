"""Of the scalars that a model returns with `loss: model`, the one that includes all the others is its loss."""

from collections import namedtuple
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
import torch
from own_losses import SPLITS, Split, by_pytorch, padded, problem_of, tagger, tokens
from own_models import assert_equal, by_twinclock, checked
from torch import nn

from harness.errors import UserError
from harness.problems.old_ways import OldWays
from harness.problems.users.custom.own_loss import own_loss

Named = namedtuple("Named", "penalty total")


@dataclass(slots=True)
class Output:
    penalty: torch.Tensor
    total: torch.Tensor


class Penalized(nn.Module):
    """Returns what `pack` makes of its task's loss, a penalty, their sum and an accuracy."""

    def __init__(self, pack):
        super().__init__()
        self.layers = tagger()
        self.pack = pack
        self.calls = 0

    def forward(self, inputs, labels):
        self.calls += 1
        scores = self.layers(inputs)
        task = tokens(scores, labels)
        penalty = 0.3 * scores.square().mean()
        accuracy = (scores.argmax(-1) == labels).double().mean()
        return self.pack(SimpleNamespace(**locals(), total=task + penalty, training=self.training))


def pack_by_mode(parts):
    if parts.training:
        return parts.penalty, parts.total, parts.scores
    return parts.accuracy, parts.scores, parts.penalty, parts.total


def build_by_mode():
    return Penalized(pack_by_mode)


DATA = padded()
JUDGE = Penalized(lambda parts: (parts.total,))
PACKS = {
    "tuple": lambda parts: (parts.penalty, parts.task, parts.total),
    "list": lambda parts: [parts.accuracy, parts.scores, parts.total],
    "dict": lambda parts: {"penalty": parts.penalty, "total": parts.total, "logits": parts.scores},
    "named tuple": lambda parts: Named(parts.penalty, parts.total),
    "dataclass": lambda parts: Output(parts.penalty, parts.total),
    "object": lambda parts: SimpleNamespace(task=parts.task, total=parts.total),
    "detached": lambda parts: (parts.task.detach(), parts.total),
    "perplexity": lambda parts: (parts.total, parts.total.exp()),
    "psnr": lambda parts: (parts.total, -10 * (parts.total + 1e-8).log10()),
    "psnr of a range": lambda parts: (parts.total, torch.tensor(255.0).log10() * 20 - 10 * parts.total.log10()),
    "bits": lambda parts: (parts.total, parts.total / 0.693),
    "score": lambda parts: (-(score := -parts.total), score),
    "rescaled part": lambda parts: (parts.penalty / 2, parts.total),
    "named loss": lambda parts: {"mean": parts.scores.mean(), "loss": parts.total},
    "by mode": pack_by_mode,
}


@pytest.mark.parametrize("pack", PACKS)
def test_training_and_evaluation_take_the_total(pack):
    model = Penalized(PACKS[pack])
    choices = {}
    (expected,) = JUDGE(*DATA.tensors)
    assert own_loss(model, DATA.tensors, {}, choices)[0] == expected
    with torch.no_grad():
        assert own_loss(model.eval(), DATA.tensors, {}, choices)[0] == expected
        model.calls = 0
        assert own_loss(model, DATA.tensors, {}, choices)[0] == expected
    assert model.calls == 1


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_term_that_begins_after_a_warm_up_is_not_dropped(is_shared):
    model = Penalized(lambda parts: (parts.task, parts.task if is_shared else parts.task + torch.zeros(())))
    choices = {}
    own_loss(model, DATA.tensors, {}, choices)
    model.pack = lambda parts: (parts.task, parts.total)
    assert own_loss(model, DATA.tensors, {}, choices)[0] == JUDGE(*DATA.tensors)[0]


class Opaque(torch.autograd.Function):
    """Gives its outputs one node and a gradient, as compiled code does."""

    @staticmethod
    def forward(context, *scalars):
        return tuple(scalar.clone() for scalar in scalars)


def test_the_choice_of_the_dry_run_holds_where_the_graph_is_hidden():
    model = Penalized(lambda parts: (parts.accuracy, parts.total))
    choices = {}
    own_loss(model, DATA.tensors, {}, choices)
    model.pack = lambda parts: Opaque.apply(parts.accuracy, parts.total)
    assert own_loss(model, DATA.tensors, {}, choices)[0] == JUDGE(*DATA.tensors)[0]


@pytest.mark.parametrize(
    ("pack", "fix"),
    [
        (lambda parts: (parts.task, parts.accuracy, parts.penalty), r"loss = outputs\[0\] \+ outputs\[2\]"),
        (lambda parts: {"task": parts.task, "penalty": parts.penalty}, r"loss = task \+ penalty"),
        (lambda parts: torch.stack([parts.task, parts.penalty]).unbind(), r"loss = outputs\[0\] \+ outputs\[1\]"),
        (lambda parts: (parts.total, 1 - parts.total), r"both outputs\[0\] and its negative outputs\[1\]"),
        (lambda parts: {"elbo": parts.total, "cost": -parts.total / 4}, "both elbo and its negative cost"),
        (lambda parts: (parts.total, -1 * parts.total), "and its negative"),
        (lambda parts: SimpleNamespace(loss=None, penalty=parts.penalty), "give the samples `labels`"),
    ],
)
def test_scalars_without_a_total_are_refused(pack, fix):
    with pytest.raises(UserError, match=fix):
        SPLITS["ddp"](checked, problem_of(Penalized(pack), DATA, "model"))


@pytest.mark.slow(except_for=["sim_ethernet"])
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_workers_minimise_the_total_and_it_is_reported(hardware):
    problem = problem_of(f"{__name__}.build_by_mode", "own_losses.padded", "model")
    split = Split(f"algorithm=ddp hardware={hardware}", 2, 2)
    assert_equal(split(by_twinclock, problem), by_pytorch(JUDGE, DATA, "model"))
    assert problem.evaluate(build_by_mode().eval())["train/loss"] == pytest.approx(JUDGE(*DATA.tensors)[0].item())


def test_a_stored_run_goes_on_with_the_first_scalar():
    model = Penalized(lambda parts: (parts.task, parts.penalty))
    problem = problem_of(model, DATA, "model")._copy_with_old_ways(OldWays(takes_first_scalar=True))
    assert_equal(by_twinclock(problem, "algorithm=ddp"), by_pytorch(model, DATA, "model"))
