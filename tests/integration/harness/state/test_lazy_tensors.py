"""A model with lazy parameters computes and is saved as the model itself, while few parameters are in memory."""

import copy
import json
import weakref

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from harness.state import tensor_files
from harness.state.lazy_tensors import make_lazy_, read_for_forward
from harness.state.pretrained import silence_transformers
from harness.state.weights import file_in, load_weights_, save_merged, save_weights

CPU = torch.device("cpu")


class Reader:
    """Gives copies of a model's parameters, and counts how many of them are alive at once."""

    def __init__(self, model):
        self.values, self.given, self.most = dict(model.named_parameters()), [], 0

    def __call__(self, name):
        self.given.append(weakref.ref((copy := self.values[name].detach().clone()).untyped_storage()))
        self.most = max(self.most, sum(each() is not None for each in self.given))
        return copy


def lazy(model, postpones):
    make_lazy_(other := copy.deepcopy(model), CPU, reader := Reader(model), postpones)
    return other, reader


class Mixed(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding, self.lstm = nn.Embedding(9, 4, max_norm=0.5), nn.LSTM(4, 4)
        self.layers = nn.Sequential(*(nn.TransformerEncoderLayer(4, 2, 8) for _ in range(3)))
        self.normed = nn.utils.parametrizations.weight_norm(nn.Linear(4, 4))
        self.register_buffer("steps", torch.tensor([3], dtype=torch.int16))

    def forward(self, tokens):
        return self.normed(self.layers(self.lstm(self.embedding(tokens))[0])) @ self.embedding.weight[5:].T


@torch.no_grad()
def test_a_lazy_models_forward_pass_equals_the_original_models():
    model, tokens = Mixed().eval(), torch.arange(4).view(2, 2)
    other, reader = lazy(model, postpones=False)
    with read_for_forward(other):
        found = other(tokens)
    assert torch.equal(found, model(tokens))
    assert reader.most <= 8  # the LSTM keeps its four


@torch.no_grad()
def test_an_evaluation_may_copy_change_and_convert_parameters():
    other, _ = lazy(model := nn.Linear(3, 2), postpones=False)
    doubled = copy.deepcopy(other)
    doubled.weight.mul_(2)
    assert doubled.weight.tolist() == (2 * model.weight).tolist()
    assert other.weight.detach().numpy().tolist() == model.weight.tolist()


class Aliased(nn.Linear):
    """Reads an attribute of its weight, and the weight through a tuple."""

    def __init__(self):
        super().__init__(3, 3)
        self.weight.gain, self.held = 2, (self.weight,)

    def forward(self, inputs):
        return self.weight.gain * super().forward(inputs) @ self.held[0].T


def aliased():
    model, other = Aliased(), Aliased()
    make_lazy_(other, CPU, Reader(model), postpones=False)
    return model, other, torch.rand(2, 3)


@pytest.mark.parametrize("mode", [torch.no_grad, torch.inference_mode])
def test_parameters_keep_their_attributes_and_other_references(mode):
    model, other, inputs = aliased()
    with read_for_forward(other), mode():
        assert torch.equal(other(inputs), model(inputs))


def test_an_evaluation_may_compute_gradients():
    model, other, inputs = aliased()
    with read_for_forward(other):
        found, expected = (torch.autograd.grad(each(inputs).sum(), [*each.parameters()]) for each in (other, model))
    torch.testing.assert_close(found, expected)


def files(folder):
    return {
        str(path.relative_to(folder)): {name: each.tolist() for name, each in load_file(path).items()}
        if path.suffix == ".safetensors"
        else path.read_text()
        for path in folder.rglob("*.*")
    }


def assert_saved_alike(model, save, tmp_path, most):
    other, reader = lazy(model, postpones=True)
    for name, each in (("plain", model), ("lazy", other)):
        (tmp_path / name).mkdir()
        with torch.no_grad():
            save(each, tmp_path / name, (), tmp_path)
    assert files(tmp_path / "lazy") == files(tmp_path / "plain")
    assert reader.most <= most


def test_a_lazy_model_is_saved_to_the_same_file_as_the_original(tmp_path):
    assert_saved_alike(Mixed(), save_weights, tmp_path, most=1)


def test_a_large_model_is_written_in_shards(tmp_path, monkeypatch):
    monkeypatch.setattr(tensor_files, "MAX_SHARD_BYTES", 1000)
    save_weights(lazy(model := Mixed(), postpones=True)[0], tmp_path)
    shards = {*json.loads((tmp_path / tensor_files.INDEX).read_text())["weight_map"].values()}
    assert shards == {each.name for each in tmp_path.glob("*.safetensors")} and len(shards) > 2
    load_weights_(loaded := Mixed(), file_in(tmp_path))
    assert all(map(torch.equal, loaded.state_dict().values(), model.state_dict().values(), strict=True))


def pretrained(kind, **settings):
    import transformers

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 2, "num_attention_heads": 2}
    config = transformers.AutoConfig.for_model(kind, vocab_size=16, **sizes, **settings)
    return transformers.AutoModelForCausalLM.from_config(config)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["llama", "gpt_neox", "mixtral"])
def test_transformers_converts_a_lazy_models_names_and_shapes_like_the_originals(kind, tmp_path):
    model = pretrained(kind, num_key_value_heads=2, tie_word_embeddings=kind == "llama")
    assert_saved_alike(model, save_weights, tmp_path, most=2)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"use_dora": True}, {"modules_to_save": ["lm_head"]}])
def test_adapters_of_a_lazy_model_are_merged_like_the_originals(options, tmp_path):
    peft = pytest.importorskip("peft")
    config = peft.LoraConfig(r=2, target_modules=["q_proj", "embed_tokens"], init_lora_weights=False, **options)
    assert_saved_alike(peft.get_peft_model(pretrained("llama"), config), save_merged, tmp_path, most=8)


@pytest.mark.slow
def test_the_shards_beside_an_adapter_are_not_named_as_the_trained_model(tmp_path, monkeypatch):
    peft = pytest.importorskip("peft")
    monkeypatch.setattr(tensor_files, "MAX_SHARD_BYTES", 1000)
    config = peft.LoraConfig(r=2, target_modules=["q_proj"], init_lora_weights=False)
    model, other = (peft.get_peft_model(pretrained("llama"), config).bfloat16() for _ in range(2))
    save_merged(lazy(model, postpones=True)[0], tmp_path)
    assert not [*tmp_path.glob("model*")] and len([*tmp_path.glob("base_model-*")]) > 2
    load_weights_(other, file_in(tmp_path))
    tokens = torch.arange(8)[None]
    with silence_transformers():
        of_transformers = type(model.get_base_model()).from_pretrained(tmp_path, dtype=torch.bfloat16)
    for loaded in (other, of_transformers):
        torch.testing.assert_close(loaded(tokens).logits, model(tokens).logits)
