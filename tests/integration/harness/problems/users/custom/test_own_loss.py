"""Of the scalars that a model returns with `loss: model`, the loss is a confirmed total, or the user names it."""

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

Named = namedtuple("Named", "penalty task total")


@dataclass(slots=True)
class Output:
    penalty: torch.Tensor
    task: torch.Tensor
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
        return parts.penalty, parts.task, parts.total, parts.scores
    return parts.accuracy, parts.scores, parts.total, parts.penalty, parts.task


def build_by_mode():
    return Penalized(pack_by_mode)


DATA = padded()
JUDGE = Penalized(lambda parts: (parts.total,))
PACKS = {
    "tuple": lambda parts: (parts.penalty, parts.task, parts.total),
    "list": lambda parts: [parts.accuracy, parts.scores, parts.total],
    "dict": lambda parts: {"penalty": parts.penalty, "total": parts.total, "task": parts.task, "logits": parts.scores},
    "named tuple": lambda parts: Named(parts.penalty, parts.task, parts.total),
    "dataclass": lambda parts: Output(parts.penalty, parts.task, parts.total),
    "object": lambda parts: SimpleNamespace(task=parts.task.detach(), total=parts.total),
    "twice": lambda parts: (parts.total, parts.total),
    "one element": lambda parts: parts.total.view(1),
    "total of one element": lambda parts: (parts.task, parts.penalty, parts.total + torch.zeros(1).double()),
    "weighted": lambda parts: (parts.task, (double := 2 * parts.penalty), parts.task + 0.5 * double),
    "annealed from zero": lambda parts: (parts.total, (size := parts.scores.norm()), parts.total + 0 * size),
    "separate parts": lambda parts: (
        tokens(parts.scores, parts.labels),
        parts.total,
        0.3 * parts.scores.square().mean(),
    ),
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


def test_a_term_that_begins_after_a_warm_up_is_not_dropped():
    model = Penalized(lambda parts: (parts.task, torch.zeros(()), parts.task))
    choices = {}
    own_loss(model, DATA.tensors, {}, choices)
    model.pack = lambda parts: (parts.task, parts.penalty, parts.total)
    assert own_loss(model, DATA.tensors, {}, choices)[0] == JUDGE(*DATA.tensors)[0]


def test_the_prediction_for_a_single_sample_is_not_taken_for_a_loss():
    model = Penalized(lambda parts: (parts.scores[:, 0, 0].squeeze(), parts.total))
    choices = {}
    own_loss(model, DATA.tensors, {}, choices)
    single = padded([3], samples=1).tensors
    assert own_loss(model, single, {}, choices)[0] == JUDGE(*single)[0]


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


UNCLEAR = {  # the outputs, and the value of `loss_output` that names the total among them
    "perplexity": (lambda parts: (parts.total.exp(), parts.total), 1),
    "psnr": (lambda parts: (-10 * parts.total.log10(), parts.scores, parts.total), -1),
    "bits": (lambda parts: {"bits": parts.total / 0.693, "nats": parts.total}, "nats"),
    "negative": (lambda parts: (parts.total, -parts.total), 0),
    "one part": (lambda parts: Output(parts.penalty, None, parts.total), "total"),
    "difference": (lambda parts: (parts.task, (gain := -parts.penalty), parts.task - gain), 2),
    "separate difference": (lambda parts: (tokens(parts.scores, parts.labels), -parts.penalty, parts.total), 2),
}


@pytest.mark.parametrize("name", UNCLEAR)
def test_scalars_without_a_total_are_refused_until_one_is_named(name):
    pack, named = UNCLEAR[name]
    with pytest.raises(UserError, match=r"set problem\.loss_output"):
        own_loss(Penalized(pack), DATA.tensors, {}, {})
    assert own_loss(Penalized(pack), DATA.tensors, {}, {}, named)[0] == JUDGE(*DATA.tensors)[0]


def test_a_run_is_refused_until_its_loss_is_named_and_then_minimises_it():
    model = Penalized(UNCLEAR["perplexity"][0])
    with pytest.raises(UserError, match=r"scalars 0, 1.*set problem\.loss_output"):
        SPLITS["ddp"](checked, problem_of(model, DATA, "model"))
    problem = problem_of(model, DATA, "model", loss_output=1)
    assert_equal(SPLITS["all_reduce"](by_twinclock, problem), by_pytorch(JUDGE, DATA, "model"))


@pytest.mark.parametrize(
    ("pack", "named", "message"),
    [
        (PACKS["list"], 1, r"problem\.loss_output must name a scalar .*\(0, 2\), got 1"),
        (PACKS["list"], "total", r"problem\.loss_output must name a scalar .*got 'total'"),
        (lambda parts: SimpleNamespace(loss=None, penalty=parts.penalty), None, "give the samples `labels`"),
    ],
)
def test_outputs_without_the_loss_are_refused(pack, named, message):
    with pytest.raises(UserError, match=message):
        own_loss(Penalized(pack), DATA.tensors, {}, {}, named)


@pytest.mark.parametrize(
    ("pack", "named"),
    [
        (lambda loss: {"perplexity": loss.exp(), "loss": loss}, None),
        (lambda loss: (loss, 7), None),
        (lambda loss: (loss.exp(), loss), 1),
    ],
    ids=["entry", "only scalar", "named"],
)
def test_a_loss_function_may_return_further_values(pack, named):
    problem = problem_of(tagger(), DATA, lambda scores, labels: pack(tokens(scores, labels)), loss_output=named)
    assert_equal(SPLITS["ddp"](by_twinclock, problem), by_pytorch(tagger(), DATA, tokens))


@pytest.mark.slow(except_for=["sim_ethernet"])
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_workers_minimise_the_total_and_it_is_reported(hardware):
    problem = problem_of(f"{__name__}.build_by_mode", "own_losses.padded", "model")
    split = Split(f"algorithm=ddp hardware={hardware}", 2, 2)
    assert_equal(split(by_twinclock, problem), by_pytorch(JUDGE, DATA, "model"))
    assert not problem.traits.differentiates
    assert problem.evaluate(build_by_mode().eval())["train/loss"] == pytest.approx(JUDGE(*DATA.tensors)[0].item())


def test_a_stored_run_goes_on_with_the_first_scalar():
    model = Penalized(lambda parts: (parts.task, parts.penalty))
    problem = problem_of(model, DATA, "model")._copy_with_old_ways(OldWays(takes_first_scalar=True))
    assert_equal(by_twinclock(problem, "algorithm=ddp"), by_pytorch(model, DATA, "model"))
