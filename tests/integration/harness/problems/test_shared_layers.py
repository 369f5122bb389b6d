"""A model that is made once, as a script makes it at import, trains as in a plain loop or is refused."""

import copy
import threading
from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from own_losses import by_pytorch, padded, problem_of, tagger, tokens
from own_models import by_twinclock, checked
from safetensors.torch import load_file
from small_study import run_study, write_study
from torch import nn
from torch.nn.utils import prune

from harness.errors import UserError
from harness.problems.base import Problem
from harness.runner.program.making import make_program

FACTORIES: list[Callable[[], nn.Module]] = []


def call_factory() -> nn.Module:
    return FACTORIES[-1]()


def problem_with(factory: Callable[[], nn.Module], loss: Callable = tokens) -> Problem:
    FACTORIES.append(factory)
    return problem_of(f"{__name__}.call_factory", padded(), loss)


class Hooked(nn.Module):
    """Adds the outputs of its first layer, which a closure catches, to its scores. It also holds a lock."""

    def __init__(self, backbone: nn.Sequential) -> None:
        super().__init__()
        self.backbone = backbone
        self.lock = threading.Lock()
        backbone[0].register_forward_hook(lambda layer, inputs, outputs: setattr(self, "embedded", outputs))

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        return self.backbone(inputs) + self.embedded


class Unhooked(nn.Sequential):
    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        return super().forward(inputs) + self[0](inputs)


@pytest.mark.parametrize("algorithm", ["all_reduce", pytest.param("fsdp", marks=pytest.mark.slow)])
@pytest.mark.parametrize("shared", ["model", "backbone", "frozen backbone", "memory"])
def test_each_use_gets_a_copy_of_the_untouched_model(shared: str, algorithm: str) -> None:
    model = tagger()
    model[0].requires_grad_(shared != "frozen backbone")
    initial = copy.deepcopy(model)

    def make_model() -> nn.Module:
        table = nn.Embedding.from_pretrained(model[0].weight.data, freeze=False) if shared == "memory" else model[0]
        return model if shared == "model" else nn.Sequential(table, *copy.deepcopy(model[1:]))

    trained = by_twinclock(problem_with(make_model), f"algorithm={algorithm}")
    torch.testing.assert_close(trained, by_pytorch(initial, padded(), tokens))
    torch.testing.assert_close(model.state_dict(), initial.state_dict(), rtol=0, atol=0)
    assert all(module.training for module in model.modules())


def test_the_hooks_of_a_copy_refer_to_the_copy() -> None:
    model = Hooked(tagger())
    trained = by_twinclock(problem_with(lambda: model), "algorithm=all_reduce")
    expected = by_pytorch(Unhooked(*tagger()), padded(), tokens)
    torch.testing.assert_close([*trained.values()], [*expected.values()])


def test_a_loss_that_reads_the_original_is_refused_in_a_simulation() -> None:
    model = tagger()

    def penalized(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return tokens(scores, labels, reduction="sum") + 1e-3 * model[1].weight.square().sum()

    with pytest.raises(UserError, match=r"same parameter 0\.weight.*global variable"):
        checked(problem_with(lambda: model, penalized), "algorithm=all_reduce")


def test_so_is_a_penalty_that_has_no_gradient_at_the_initial_weights() -> None:
    model = tagger()
    anchor = model[1].weight.detach().clone()

    def anchored(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return tokens(scores, labels) + (model[1].weight - anchor).square().sum()

    with pytest.raises(UserError, match="global variable"):
        checked(problem_with(lambda: model, anchored), "algorithm=all_reduce")
    assert torch.equal(model[1].weight, anchor)


def test_a_penalty_that_reaches_the_original_only_in_training_fails_the_run() -> None:
    model = tagger()
    factors = [0.0]

    def late(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return tokens(scores, labels) + (model[1].weight.square().sum() if factors[0] else 0)

    setup, _ = checked(problem_with(lambda: model, late), "algorithm=all_reduce")
    factors[0] = 1.0
    failure = setup.machine.execute(make_program(setup), lambda samples: None).failure
    assert "the loss reads 1.weight of the model that was made at import" in str(failure)


def test_so_is_a_loss_that_limits_the_weights_of_the_original() -> None:
    model = tagger()

    def limiting(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        model[1].weight.data.clamp_(-10, 10)
        return tokens(scores, labels)

    with pytest.raises(UserError, match="global variable"):
        checked(problem_with(lambda: model, limiting), "algorithm=all_reduce")


def test_a_loss_may_ask_the_original_for_its_device() -> None:
    model = tagger()
    problem = problem_with(lambda: model, lambda scores, labels: tokens(scores, labels.to(model[1].weight.device)))
    torch.testing.assert_close(by_twinclock(problem, "algorithm=all_reduce"), by_pytorch(model, padded(), tokens))


EDITS = {
    "changes model.1.0": lambda model: model.add_module("1", nn.Sequential(model[1])),
    "changes model.1.weight_mask": lambda model: prune.l1_unstructured(model[1], "weight", 0.3),
    "changes model.1.bias": lambda model: setattr(model[1], "bias", nn.Parameter(model[1].bias / 2)),
    "fails.*in_features": lambda model: model.add_module("1", nn.Sequential(nn.Linear(model[1].in_features, 6))),
}


@pytest.mark.parametrize("effect", EDITS)
def test_a_function_that_edits_the_same_model_again_is_refused(effect: str) -> None:
    model = tagger()

    def edit_model() -> nn.Module:
        EDITS[effect](model)
        return model

    with pytest.raises(UserError, match=f"a further call {effect}.*deepcopy"):
        checked(problem_with(edit_model), "algorithm=all_reduce")


def test_a_function_that_appends_to_the_same_list_of_layers_is_refused() -> None:
    layers = list(tagger())

    def add_layer() -> nn.Module:
        layers.append(nn.Softmax(-1))
        return nn.Sequential(*layers)

    with pytest.raises(UserError, match="a further call changes model"):
        checked(problem_with(add_layer), "algorithm=all_reduce")


def test_a_constant_buffer_beside_weights_from_an_own_generator_is_no_edit() -> None:
    constant = torch.zeros(4, dtype=torch.float64)
    generator = torch.Generator().manual_seed(0)

    def make_model() -> nn.Module:
        model = tagger()
        model[1].register_buffer("mean", constant)
        nn.init.normal_(model[1].weight, generator=generator)
        return model

    assert "1.mean" in by_twinclock(problem_with(make_model), "algorithm=all_reduce")


PENALIZED = """
import torch
torch.manual_seed(0)
model = torch.nn.Linear(4, 1)
inputs = torch.randn(64, 4)
def Net():
    return model
def dataset():
    return torch.utils.data.TensorDataset(inputs, inputs[:, :1])
def criterion(outputs, targets):
    return (outputs - targets).square().mean() + model.weight.square().sum()
"""


@pytest.mark.slow
def test_real_workers_train_their_own_originals_with_a_caveat(tmp_path: Path) -> None:
    write_study(tmp_path, PENALIZED)
    summary = run_study(tmp_path, "hardware=cpu algorithm.learning_rate=0.1")
    assert "the initial loss may be wrong" in summary["run/warning"]
    script: dict = {}
    exec(PENALIZED, script)
    optimizer = torch.optim.SGD(script["model"].parameters(), 0.1)
    inputs, targets = script["dataset"]().tensors
    for _ in range(2):
        optimizer.zero_grad()
        script["criterion"](script["model"](inputs), targets).backward()
        optimizer.step()
    torch.testing.assert_close(load_file(tmp_path / "runs/run/model.safetensors"), dict(script["model"].state_dict()))
