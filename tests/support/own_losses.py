"""Losses as users write them, on small padded data, and a plain loop to judge what Twinclock trains with them."""

import copy
from dataclasses import dataclass, replace

import torch
from own_models import GLOBAL_BATCH, LEARNING_RATE
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from harness.problems.users.custom.supervised import Supervised

STEPS, TOKENS, CLASSES = 3, 5, 4
SAMPLES, WEIGHTS = GLOBAL_BATCH * STEPS, torch.tensor([1.0, 9.0, 0.5, 2.0], dtype=torch.float64)
_GIVEN = []


def given(number):
    """What `problem_of` was given: a new copy of a model, and anything else itself."""
    return copy.deepcopy(_GIVEN[number]) if isinstance(_GIVEN[number], nn.Module) else _GIVEN[number]


def problem_of(model, data, loss, **settings):
    """`problem=custom` for objects of this process."""
    nodes = []
    for each in (model, data, loss):
        nodes.append(each if isinstance(each, str) else {"_target_": "own_losses.given", "number": len(_GIVEN)})
        _GIVEN.append(each)
    plan = {"1": "column", "3": "row"} if isinstance(model, nn.Sequential) else {}
    usual = "float64", LEARNING_RATE, GLOBAL_BATCH, LEARNING_RATE, None
    return replace(Supervised(*usual, *nodes, None, None, [], None, plan, 1024, 0), **settings)


def tagger(*more):
    torch.manual_seed(0)
    return nn.Sequential(
        nn.Embedding(7, 4), nn.Linear(4, 6), nn.Tanh(), nn.Linear(6, 4), *more, nn.Linear(4, CLASSES)
    ).double()


def padded(lengths=None, pad=-100, samples=SAMPLES):
    """Tokens and their labels, of which only the first `lengths` count."""
    generator = torch.Generator().manual_seed(1)
    tokens, labels = (torch.randint(size, (samples, TOKENS), generator=generator) for size in (7, CLASSES))
    lengths = torch.randint(TOKENS + 1, (samples,), generator=generator) if lengths is None else torch.tensor(lengths)
    return TensorDataset(tokens, labels.masked_fill(torch.arange(TOKENS) >= lengths[:, None], pad))


def by_pytorch(model, data, loss):
    """The `state_dict` after an epoch of a plain loop on the global batch."""
    model = copy.deepcopy(model)
    optimizer = torch.optim.SGD(model.parameters(), LEARNING_RATE)
    for inputs, targets in zip(*(each.split(GLOBAL_BATCH) for each in data.tensors), strict=True):
        optimizer.zero_grad()
        (model(inputs, targets)[0] if loss == "model" else loss(model(inputs), targets)).backward()
        optimizer.step()
    return model.state_dict()


def tokens(scores, labels, **options):
    return F.cross_entropy(scores.flatten(0, 1), labels.flatten(), **options)


def each_token(scores, labels):
    return F.cross_entropy(scores.transpose(1, 2), labels, reduction="none")


def masked_mean(scores, labels):
    return each_token(scores, labels).sum() / (labels != -100).sum()


def clamped(scores, labels):
    loss = each_token(scores, labels).sum()
    loss /= (labels >= 0).sum().clamp(min=1)
    return loss


def weighted_by_hand(scores, labels):
    weights = WEIGHTS[labels.clamp(min=0)] * (labels >= 0)
    return (each_token(scores, labels) * weights).sum() / weights.sum()


def selected(scores, labels):
    return F.mse_loss(scores[labels >= 0], F.one_hot(labels[labels >= 0], CLASSES).double())


def skipping(scores, labels):
    loss = scores.square().mean()
    return loss + tokens(scores, labels) if (labels >= 0).any() else loss


def several(scores, labels):
    """Three denominators: all labels, those of one position, and all positions."""
    return (
        tokens(scores, labels)
        + 0.5 * F.cross_entropy(scores[:, 1], labels[:, 1])
        + 0.1 * scores.logsumexp(2).square().mean()
    )


LOSSES = {
    "padded": tokens,
    "shifted": lambda scores, labels: tokens(scores[:, :-1], labels[:, 1:]),
    "class weights": lambda scores, labels: tokens(scores, labels, weight=WEIGHTS),
    "smoothed": lambda scores, labels: tokens(scores, labels, weight=WEIGHTS, label_smoothing=0.1),
    "nll": lambda scores, labels: nn.NLLLoss()(scores.log_softmax(2).transpose(1, 2), labels),
    "sum": lambda scores, labels: tokens(scores, labels, reduction="sum"),
    "sum by hand": lambda scores, labels: sum(each_token(scores, labels).sum(1)),
    "sum by samples": lambda scores, labels: tokens(scores, labels, reduction="sum") / len(labels),
    "masked mean": masked_mean,
    "clamped": clamped,
    "python's max": lambda scores, labels: each_token(scores, labels).sum() / max(int((labels >= 0).sum()), 1),
    "weighted by hand": weighted_by_hand,
    "selected": selected,
    "skipping": skipping,
    "several": several,
}


class _WithLoss(torch.autograd.Function):
    @staticmethod
    def forward(context, hidden, loss):
        return hidden.clone()

    @staticmethod
    def backward(context, gradient):
        return gradient, gradient.new_ones(())


class Gated(nn.Linear):
    """Adds an auxiliary loss in the backward pass, as the routers of Megatron-LM do."""

    def forward(self, inputs):
        scores = super().forward(inputs)
        return _WithLoss.apply(inputs * scores.softmax(-1), 0.1 * scores.logsumexp(-1).square().mean())


class OwnLoss(nn.Module):
    """Returns its loss and its scores. The loss has a penalty on weights, which no split may multiply."""

    def __init__(self, reduction="mean"):
        super().__init__()
        self.layers, self.reduction = tagger(), reduction

    def forward(self, inputs, labels):
        scores = self.layers(inputs)
        return tokens(scores, labels, reduction=self.reduction) + 0.1 * self.layers[1].weight.square().sum(), scores


@dataclass(frozen=True)
class Split:
    """A way to divide the global batch: among `replicas` of the workers, and into micro-batches."""

    settings: str
    workers: int
    replicas: int

    def __call__(self, run, problem):
        return run(problem, *self.settings.split(), workers=self.workers, replicas=self.replicas)


_MESH = "algorithm=parallel_3d algorithm.mesh={{data:{},tensor:{},pipeline:{}}} algorithm.micro_batches={}"
_SERVERS = "algorithm=parameter_server algorithm.consistency=synchronous"
SPLITS = {
    "accumulate": Split("algorithm=sgd algorithm.accumulate=5", 1, 1),
    "all_reduce": Split("algorithm=all_reduce", 3, 3),
    "ddp": Split("algorithm=ddp algorithm.accumulate=4", 2, 2),
    "zero1": Split("algorithm=zero1", 2, 2),
    "zero1_plain": Split("algorithm=zero1_plain algorithm.accumulate=2", 2, 2),
    "fsdp": Split("algorithm=fsdp algorithm.accumulate=2 algorithm.shard_size=2 algorithm.checkpointing=true", 4, 4),
    "fsdp_plain": Split("algorithm=fsdp_plain algorithm.accumulate=4", 2, 2),
    "servers": Split(_SERVERS, 3, 3),
    "servers over groups": Split(
        f"{_SERVERS} algorithm/inner=fsdp algorithm.inner.num_workers=2",
        4,
        4,
    ),
    "one replica": Split("algorithm=local_sgd algorithm/inner=all_reduce algorithm.inner.num_workers=2", 2, 2),
    "tensor_parallel": Split("algorithm=tensor_parallel algorithm.accumulate=3", 2, 1),
    "pipeline": Split("algorithm=pipeline algorithm.micro_batches=4 algorithm.accumulate=2", 2, 1),
    "data and tensor": Split(_MESH.format(2, 2, 1, 2), 4, 2),
    "data and pipeline": Split(_MESH.format(2, 1, 2, 4), 4, 2),
}
