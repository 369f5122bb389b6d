"""A TorchScript model trains as its eager form does, unless the algorithm would have to split it."""

from pathlib import Path

import pytest
import torch
from own_losses import padded, problem_of, tagger, tokens
from own_models import by_twinclock, checked
from safetensors.torch import load_file
from small_study import run_study, write_study
from torch import nn
from torch.jit._script import script  # this is `torch.jit.script` up to torch 2.15

from harness.errors import UserError

pytestmark = pytest.mark.filterwarnings("ignore:.*torch.jit.script.*")


def eager() -> nn.Module:
    return tagger(nn.BatchNorm1d(padded().tensors[0].shape[1]))


def scripted() -> nn.Module:
    return script(eager())


def with_scripted_layer() -> nn.Module:
    model = eager()
    model[4] = script(model[4])
    return model


def train(name: str, algorithm: str) -> dict[str, torch.Tensor]:
    return by_twinclock(problem_of(f"{__name__}.{name}", padded(), tokens), f"algorithm={algorithm}")


@pytest.mark.parametrize("algorithm", ["all_reduce", pytest.param("ddp", marks=pytest.mark.slow)])
@pytest.mark.parametrize("name", ["scripted", "with_scripted_layer"])
def test_the_weights_and_buffers_are_those_of_the_eager_model(name: str, algorithm: str) -> None:
    torch.testing.assert_close(train(name, algorithm), train("eager", algorithm))


def test_an_algorithm_that_splits_the_model_refuses_it() -> None:
    with pytest.raises(UserError, match=r"module 4 is a TorchScript module.*algorithm=ddp"):
        checked(problem_of(f"{__name__}.with_scripted_layer", padded(), tokens), "algorithm=fsdp")


SCRIPT = """
import torch
from torch import nn
def Net():
    return WRAP(nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Linear(4, 1)))
def dataset():
    inputs = torch.randn(64, 4)
    return torch.utils.data.TensorDataset(inputs, inputs[:, :1])
criterion = nn.functional.mse_loss
"""


@pytest.mark.slow
def test_real_workers_save_the_same_weights(tmp_path: Path) -> None:
    weights = []
    for name, wrapper in (("eager", ""), ("scripted", "torch.jit._script.script")):
        (tmp_path / name).mkdir()
        write_study(tmp_path / name, SCRIPT.replace("WRAP", wrapper))
        run_study(tmp_path / name, "hardware=cpu checkpoint.every_epochs=1")
        weights.append(load_file(tmp_path / name / "runs/run/model.safetensors"))
    torch.testing.assert_close(*weights)
