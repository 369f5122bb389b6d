"""What a split model would compute wrongly is refused before the run, by name."""

import pytest
import torch
from composed import unchecked
from own_models import OPTIMIZERS, checked
from split_models import (
    PIPEDREAM,
    PLAN,
    SHARD,
    SPLITS,
    Block,
    Net,
    Planned,
    Split,
    hard_chain,
    made,
    mesh,
    pipeline,
    with_batch_norm_alone,
)
from torch import nn

from harness.errors import Unfit, UserError
from harness.runner.checks.algorithm import _can_train


def preflight(problem, *overrides, workers, replicas):
    unchecked(*overrides, *OPTIMIZERS["adamw"], "algorithm.batch_size=12").algorithm.preflight(problem, workers, 1.0)


def around(inside):
    return lambda: nn.Sequential(Block(inside()))


def tied_pair():
    model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4))
    model[1].weight = model[0].weight
    return model


class Detaches(nn.Linear):
    def forward(self, x):
        return super().forward(x.detach())


class Clamps(nn.Linear):
    def forward(self, x):
        with torch.no_grad():
            self.weight.clamp_(-0.1, 0.1)
        return super().forward(x)


class Residual(nn.Sequential):
    def forward(self, x):
        return x + super().forward(x)


class Penalised(Planned):
    def loss(self, model, samples):
        return super().loss(model, samples) + model[0].bias.square().sum()


TENSOR, STAGES = SPLITS["tensor_parallel"], SPLITS["one_f_one_b"]
REFUSED = [
    (TENSOR, made(tied_pair, {"0": "column", "1": "row"}), "0.weight and 1.weight are tied"),
    (TENSOR, made(around(lambda: nn.Softmax(1)), PLAN), "the input of 0.down is not a shard"),
    (TENSOR, made(around(lambda: nn.LayerNorm(6)), PLAN), "fails once 0.up.weight is split"),
    (TENSOR, made(around(nn.PReLU), PLAN), "one term of the gradient of 0.inside.weight"),
    (TENSOR, made(hard_chain, PLAN | {"4": "partial"}), "every rank has the full gradient of 4.bias"),
    (TENSOR, made(Net, {"lender": "column"}), "lender.weight, which is read outside"),
    (TENSOR, made(Net, {"stashes": "column"}), "splits stashes, a Stashes"),
    (TENSOR, made(Net, {"tail": "row"}), "'tail', which matches no module"),
    (TENSOR, made(Net, {"head": "colwise"}), "must be one of column, "),
    (mesh(1, 4, 1), made(hard_chain, PLAN), "must divide the features of 1.up.weight=6"),
    (STAGES, made(Net), "this model is not one"),
    (STAGES, made(lambda: Residual(Block(), Block())), "does more than call one layer after the other"),
    (STAGES, made(tied_pair, kind=Penalised), "0.bias is read outside of its layer"),
    (STAGES, made(lambda: nn.Sequential(nn.Linear(4, 4), Detaches(4, 4))), "0.weight gets no gradient"),
    (STAGES, made(lambda: nn.Sequential(*[nn.BatchNorm1d(4)] * 2)), "would update the buffer 0.running_mean"),
    (pipeline("gpipe", 2, 7), made(with_batch_norm_alone), "0.after needs 2 samples in each of 7"),
    (PIPEDREAM, made(tied_pair), "0.weight is tied across pipeline stages"),
    (mesh(2, 1, 2, SHARD, "algorithm/pipeline_schedule=interleaved"), made(hard_chain), "1.up.weight is tied"),
    (
        Split(("algorithm=fsdp", "algorithm.param_dtype=bfloat16")),
        made(with_batch_norm_alone),
        "buffer 0.after.running_mean",
    ),
    (SPLITS["fsdp"], made(lambda: Clamps(4, 4)), "changes the parameter weight"),
]


@pytest.mark.parametrize(("split", "problem", "message"), REFUSED, ids=[each[2] for each in REFUSED])
def test_a_model_that_cannot_be_split_is_refused_with_the_reason(split, problem, message):
    with pytest.raises((UserError, Unfit), match=message):
        split(preflight, problem)


@pytest.mark.slow
@pytest.mark.parametrize("field", ["algorithm.accumulate", "algorithm.max_grad_norm"])
def test_pipedream_refuses_settings_that_need_a_flush(field):
    with pytest.raises(UserError, match=field):
        PIPEDREAM(preflight, made(with_batch_norm_alone), f"{field}=2")


def test_a_refusal_recommends_only_problems_that_can_be_trained():
    def unimportable():
        raise UserError("problem.model cannot be imported")

    setup, _ = SPLITS["gpipe"](checked, made(hard_chain))
    assert _can_train(setup, made(hard_chain))
    assert not _can_train(setup, made(unimportable))
