"""Parameters that are computed after their model was built equal those of an ordinary build, to the bit."""

import copy
import threading
from functools import partial

import numpy as np
import pytest
import torch
from safetensors.torch import load_file, save_file
from torch import nn

from harness.state.deferred import draws
from harness.state.deferred.model import deferred, replace_parameters_
from harness.state.deferred.recording import NotRecorded
from harness.state.random_streams import forked_generators


def initialised(initialise_):
    model = nn.Sequential(nn.Linear(37, 29), nn.Linear(29, 37))
    with torch.no_grad():
        initialise_(model[0].weight)
    model.append(nn.Linear(37, 5))  # it shows where the generator has come to
    return model


def with_parameter(make):
    return nn.ParameterList([nn.Parameter(make()), nn.Parameter(torch.rand(40))])


def tied():
    model = nn.Sequential(nn.Embedding(50, 16, padding_idx=3), nn.Linear(16, 50))
    model[1].weight = model[0].weight
    return model


def lazy():
    model = nn.Sequential(nn.LazyLinear(20), nn.LazyBatchNorm1d(), *(nn.LazyLinear(20) for _ in range(6)))
    model(torch.randn(4, 30))
    return model


def reseeding():
    first = nn.Linear(20, 20)
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(5)
        second = nn.Linear(20, 20)
    own = torch.randn(20, 20, generator=torch.Generator().manual_seed(9))
    return nn.ParameterList([first.weight, second.weight, nn.Parameter(own), nn.Linear(20, 20).weight])


def overwritten_source():
    source, model = torch.randn(20, 20), nn.Sequential(nn.Linear(20, 20), nn.Linear(20, 20))
    for layer in model:
        layer.weight.data.copy_(source)
        source.mul_(2)
    model.register_buffer("kept", source)
    return model


MODELS = {
    "transformer": lambda: nn.TransformerEncoder(nn.TransformerEncoderLayer(16, 2, 24, batch_first=True), 2),
    "float64": lambda: nn.Linear(33, 35).double(),
    "bfloat16": lambda: nn.Embedding(33, 35, dtype=torch.bfloat16),
    "small_after_a_cast": lambda: nn.Linear(20, 20).bfloat16(),
    "small_copy_of_a_row": partial(with_parameter, lambda: torch.randn(9, 9)[2].clone()),
    "channels_last": lambda: nn.Conv2d(4, 6, 3).to(memory_format=torch.channels_last),
    "lstm": lambda: nn.LSTM(8, 12),
    "spectral_norm": lambda: nn.utils.parametrizations.spectral_norm(nn.Linear(20, 30)),
    "deepcopy": lambda: copy.deepcopy(with_parameter(lambda: torch.randn(9, 9))),
    "scaled": partial(with_parameter, lambda: torch.randn(30, 7) * 0.02 + torch.ones(30, 7)),
    "joined": partial(with_parameter, lambda: torch.cat([torch.rand(9, 9), torch.eye(9)]).t()),
    "integers": partial(with_parameter, lambda: torch.randint(9, (30, 7)).float()),
    "numpy": partial(with_parameter, lambda: torch.from_numpy(np.random.rand(30, 7))),
    "trunc_normal": partial(initialised, nn.init.trunc_normal_),
    "orthogonal": partial(initialised, nn.init.orthogonal_),
    "sparse": partial(initialised, partial(nn.init.sparse_, sparsity=0.5)),
    "columns": partial(initialised, lambda weight: weight[:, 3:9].normal_()),
    "bernoulli": partial(initialised, lambda weight: weight.bernoulli_(0.3)),
    "read": partial(initialised, lambda weight: weight.div_(float(weight.std()))),
    "through_numpy": partial(initialised, lambda weight: weight.detach().numpy().__imul__(2)),
    "tied": tied,
    "lazy": lazy,
    "reseeding": reseeding,
    "overwritten_source": overwritten_source,
}


def assert_same(build):
    with forked_generators(1):
        expected, after = build(), torch.get_rng_state()
    with forked_generators(1):
        built = deferred(build, min_bytes=64)
        assert torch.equal(torch.get_rng_state(), after)
    assert [name for name, each in built.model.named_parameters() if each.is_meta] == [
        *dict(expected.named_parameters())
    ]
    for name, each in expected.named_parameters(remove_duplicate=False):
        assert torch.equal(built.initial(name), each), name
        offsets, shape = [size // 3 for size in each.shape], [size // 2 for size in each.shape]
        box = each[tuple(slice(at, at + size) for at, size in zip(offsets, shape, strict=True))]
        assert torch.equal(built.initial(name, offsets, shape), box), name
    torch.testing.assert_close(dict(built.model.named_buffers()), dict(expected.named_buffers()), rtol=0, atol=0)
    return built


@pytest.mark.parametrize("name", MODELS)
def test_a_deferred_build_gives_the_values_of_an_ordinary_build(name):
    assert_same(MODELS[name])


@pytest.mark.parametrize("kind", ["safetensors", "pickle"])
@pytest.mark.linux("/proc/self/maps")
def test_weights_of_a_file_are_read_when_they_are_needed(kind, tmp_path):
    path, state = tmp_path / "weights", nn.Linear(20, 30).bfloat16().state_dict()
    (save_file if kind == "safetensors" else torch.save)(state, path)

    def build():
        model = nn.Linear(20, 30)
        model.load_state_dict((load_file if kind == "safetensors" else torch.load)(path))
        return model

    built = assert_same(build)
    with open("/proc/self/maps") as maps:
        assert str(path) not in maps.read()
    with path.open("r+b") as file:
        file.write(bytes(path.stat().st_size))
    assert not built.initial("weight").any()


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64, torch.bfloat16])
@pytest.mark.parametrize("draw", [torch.Tensor.normal_, torch.Tensor.uniform_])
def test_skipping_ahead_in_a_generator_gives_the_same_values_as_drawing_all(draw, dtype):
    assert draws.can_skip(draw, dtype)
    count, (whole, jumping) = 2**19 + 1003, (torch.Generator().manual_seed(2) for _ in range(2))
    expected, found = draw(torch.empty(count, dtype=dtype), generator=whole), torch.empty(100, dtype=dtype)
    draws.draw_part_(found, count - 100, count, draw, jumping)
    assert torch.equal(found, expected[-100:])
    assert torch.equal(jumping.get_state(), whole.get_state())


def test_one_row_of_a_model_too_large_for_memory_can_be_initialized():
    built = deferred(lambda: nn.Sequential(*(nn.Linear(2**14, 2**14) for _ in range(64))), min_bytes=2**18)
    assert 0 < built.initial("63.weight", (2**13, 0), (1, 2**14)).abs().max() <= 2**-7


def test_a_write_by_another_thread_is_noticed():
    def in_thread_(weight):
        thread = threading.Thread(target=weight.data.zero_)
        thread.start()
        thread.join()

    with pytest.raises(NotRecorded):
        deferred(partial(initialised, in_thread_), min_bytes=64)


def test_a_hook_on_a_parameter_survives_a_deferred_build():
    def build():
        layer = nn.Linear(8, 8)
        layer.weight.register_hook(torch.zeros_like)
        return layer

    built = deferred(build, min_bytes=64)
    replace_parameters_(built.model, lambda name, _: built.initial(name))
    built.model(torch.ones(8)).sum().backward()
    assert built.model.bias.grad.all()
    assert not built.model.weight.grad.any()
