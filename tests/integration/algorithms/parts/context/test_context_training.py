"""Workers that split sequences train what a plain loop trains, or refuse the model."""

import json
from dataclasses import dataclass
from functools import cached_property, partial

import pytest
import torch
from composed import unchecked
from lasting import outcome_of, weights_of
from own_models import CLASSES, GLOBAL_BATCH, LEARNING_RATE, OPTIMIZERS, assert_equal, by_twinclock, checked
from safetensors.torch import load
from split_models import Planned, Split, made
from torch import nn
from torch.nn.functional import cross_entropy, pad, scaled_dot_product_attention

from harness.errors import UserError

slow = partial(pytest.param, marks=pytest.mark.slow)
ADAMW = *OPTIMIZERS["adamw"], "algorithm.optimizer.epsilon=1e-4", "algorithm.max_grad_norm=0.3"
EXCHANGE, LENGTH = "context_attention=all_to_all", 24


def split(context, *settings, data=1, tensor=1, pipeline=1, more=()):
    mesh = f"mesh={{data: {data}, tensor: {tensor}, pipeline: {pipeline}, context: {context}}}"
    own = (f"algorithm.{each}" for each in (mesh, "balance=layers", "micro_batches=2", *settings))
    return Split(("algorithm=parallel_3d", *own, *more), context * data * tensor * pipeline, data)


def plain_loop(problem):
    model = problem.build_model(torch.device("cpu"), 0)
    optimizer = torch.optim.AdamW(model.parameters(), LEARNING_RATE, eps=1e-4, weight_decay=0.1)
    for samples in torch.arange(problem.num_samples).split(GLOBAL_BATCH):
        optimizer.zero_grad()
        problem.loss(model, samples).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 0.3)
        optimizer.step()
    return model.state_dict()


def trained(problem, how):
    return how(by_twinclock, problem, *ADAMW)


def llama(*more):
    sizes = {"layers": 2, "width": 16, "hidden": 12, "heads": 4, "key_value_heads": 2, "context": LENGTH}
    sizes |= {"vocabulary": 10, "samples": 2 * GLOBAL_BATCH, "fake": False, "dtype": "float64"}
    return unchecked(
        "problem=transformer_8b", *(f"problem.{key}={value}" for key, value in sizes.items()), *more
    ).problem


SEQUENCE, ZERO_BUBBLE = "sequence_parallel=true", ["algorithm/pipeline_schedule=zero_bubble"]
BUILT_IN = {
    "ring": split(3),
    "all_to_all of repeated keys": split(4, EXCHANGE, "checkpointing=attention"),
    "megatron": split(2, SEQUENCE, "distributed_optimizer=true", "tensor_overlap=all", tensor=2, pipeline=2),
    "torchtitan": slow(split(2, "shard_data=true", "checkpointing=selective", data=2, more=["hardware=sim_dgx"])),
    "hsdp": slow(split(2, "shard_data=true", "shard_size=2", "prefetch=1", data=4)),
    "zero bubble": slow(split(2, "checkpointing=true", "shard_data=true", pipeline=2, more=ZERO_BUBBLE)),
    "all_to_all of tensor shards": slow(split(2, EXCHANGE, SEQUENCE, "checkpointing=selective", tensor=2, data=2)),
    "real ring": slow(split(3, "shard_data=true", more=["hardware=cpu"])),
    "real all_to_all": slow(split(2, EXCHANGE, pipeline=2, more=["hardware=cpu"])),
}


@pytest.mark.slow(except_for=["ring"])
@pytest.mark.parametrize("how", BUILT_IN.values(), ids=BUILT_IN)
def test_context_parallelism_trains_the_built_in_transformer_like_a_plain_loop(how):
    assert_equal(trained(problem := llama(), how), plain_loop(problem))


@pytest.mark.slow
def test_context_parallelism_works_as_the_inner_step_of_local_sgd():
    outer = "algorithm=local_sgd", "algorithm/inner=parallel_3d", "algorithm.period=1", "algorithm.inner.mesh.context=2"
    found = by_twinclock(llama(), *outer, workers=4, replicas=2)
    assert_equal(found, by_twinclock(llama(), "algorithm=parallel_3d", workers=1))


LLAMA = {"hidden_size": 16, "intermediate_size": 12, "num_attention_heads": 4, "num_key_value_heads": 2, "head_dim": 4}
LONG_ROPE = {"rope_type": "longrope", "short_factor": [1.0, 1.0], "long_factor": [2.0, 5.0], "rope_theta": 100.0}
CONFIGS = {
    "gpt2": {"n_embd": 8, "n_head": 2, "n_positions": LENGTH, "attn_pdrop": 0.0, "embd_pdrop": 0.0, "resid_pdrop": 0.0},
    "llama": LLAMA,
    "qwen3": LLAMA | {"use_sliding_window": True, "sliding_window": 5, "max_window_layers": 1},
    "phi3": LLAMA | {"rope_parameters": LONG_ROPE, "original_max_position_embeddings": 20, "pad_token_id": 0},
    "opt": {"hidden_size": 8, "word_embed_proj_dim": 8, "ffn_dim": 8, "num_attention_heads": 2, "dropout": 0.0},
    "bloom": {"hidden_size": 8, "n_head": 2},
    "lfm2": LLAMA | {"layer_types": ["full_attention", "conv", "full_attention"], "num_hidden_layers": 3},
}


def decoder(folder, kind, *more):
    common = {"vocab_size": 256, "num_hidden_layers": 2, "bos_token_id": 0, "eos_token_id": 0, "initializer_range": 0.3}
    (folder / "config.json").write_text(json.dumps({"model_type": kind, **common, **CONFIGS[kind]}))
    (folder / "text.txt").write_text(" ".join(str(number**3) for number in range(400)))
    chosen = {"model": folder / "config.json", "path": folder / "text.txt", "pretrained": "false", "tokenizer": "bytes"}
    chosen |= {"context": LENGTH, "max_samples": 2 * GLOBAL_BATCH, "dtype": "float64"}
    settings = (f"problem.{each}" for each in (*(f"{key}={value}" for key, value in chosen.items()), *more))
    return unchecked("problem=huggingface", *settings).problem


LORA = "lora_rank=2", "lora_modules=[q_proj,v_proj]", "lora_dropout=0"
DECODERS = {
    "sliding window": ("qwen3", split(2, "checkpointing=true"), ()),
    "learned positions": slow("gpt2", split(2, EXCHANGE, pipeline=2), ()),
    "learned positions in a ring": slow("gpt2", split(3, "shard_data=true"), ()),
    "sliding window by all_to_all": slow("qwen3", split(2, EXCHANGE, tensor=2, pipeline=2), ()),
    "rotation by the length": slow("phi3", split(2), ()),
    "own loss": slow("llama", split(2, "shard_data=true", data=2), ["own_loss=true"]),
    "lora": slow("llama", split(2, "sequence_parallel=auto", "shard_data=true", tensor=2), LORA),
    "no chain": slow("opt", split(2), ()),
}


@pytest.mark.parametrize(("kind", "how", "more"), DECODERS.values(), ids=DECODERS)
def test_context_parallelism_trains_a_hugging_face_decoder_like_a_plain_loop(tmp_path, kind, how, more):
    assert_equal(trained(problem := decoder(tmp_path, kind, *more), how), plain_loop(problem))


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "words"), [("bloom", "this model has none"), ("lfm2", "layers.1 mixes positions")])
def test_a_decoder_that_mixes_positions_outside_attention_is_refused(tmp_path, kind, words):
    with pytest.raises(UserError, match=words):
        split(2)(checked, decoder(tmp_path, kind))


@pytest.mark.slow
def test_a_large_model_resumes_with_another_context_size_and_is_evaluated_on_workers(tmp_path):
    problem, folder = decoder(tmp_path, "qwen3"), tmp_path / "run"
    usual = (
        *ADAMW,
        "tracking=files",
        "target.loss=null",
        "checkpoint.keep=1",
        "evaluate_on=workers",
        "budget.epochs=null",
    )
    for steps, how in enumerate(
        [split(2, "shard_data=true", data=2), split(4, EXCHANGE, "distributed_optimizer=true")], 1
    ):
        outcome = outcome_of(how(checked, problem.large_from(0), *usual, f"budget.steps={steps}")[0], folder)
        found = load(weights_of(outcome, folder))
    assert_equal(found, dict(plain_loop(problem)))


def padded_samples():
    """Return samples whose padding is on the left or on the right, as transformers' models take them."""
    ids = torch.randint(1, 16, (2 * GLOBAL_BATCH, LENGTH), generator=torch.Generator().manual_seed(0))
    for number, row in enumerate(ids):
        row[slice(number) if number % 2 else slice(LENGTH - number, None)] = 0
    return [{"input_ids": row, "attention_mask": (row > 0).long(), "labels": row.where(row > 0, -100)} for row in ids]


def own_llama():
    from transformers import LlamaConfig, LlamaForCausalLM

    return LlamaForCausalLM(
        LlamaConfig(vocab_size=16, num_hidden_layers=2, initializer_range=0.3, use_cache=False, **LLAMA)
    )


@pytest.mark.slow
def test_context_parallelism_handles_padding_and_the_shifted_loss_of_transformers():
    """The judge has the same micro-batches, since transformers computes its loss in float32."""
    own = f"+problem.model._target_={__name__}.own_llama", f"+problem.dataset._target_={__name__}.padded_samples"
    problem = unchecked("problem=custom", *own, "problem.loss=model", "problem.dtype=float64").problem
    assert_equal(trained(problem, split(2)), trained(problem, split(1)))


class Block(nn.Module):
    """Its heads of values are wider than those of keys."""

    positions_of = staticmethod(torch.arange)

    def __init__(self, fault="", dropout=0.0):
        super().__init__()
        self.fault, self.dropout, self.qkv, self.out = fault, dropout, nn.Linear(8, 20), nn.Linear(8, 8)
        self.late = nn.Parameter(torch.zeros(8))

    def forward(self, x, mask=None, angles=1.0):
        length = x.shape[1]
        positions = (torch.arange if self.fault == "counts" else self.positions_of)(length, device=x.device)
        heads = (self.qkv(x * angles) * positions.to(x.dtype).cos()[:, None]).unflatten(2, (2, 10)).transpose(1, 2)
        if self.fault == "masks":
            mask = torch.ones(length, length, dtype=torch.bool).tril()
        mixed = scaled_dot_product_attention(*heads.split([3, 3, 4], -1), mask, self.dropout, is_causal=mask is None)
        x = x + self.out(mixed.transpose(1, 2).flatten(2))
        return x + self.late * pad(x, (0, 0, 1, -1)) if self.fault == "shifts" else x


class Packed(nn.Module):
    """Token 0 is padding, and token 1 begins a document."""

    def __init__(self, fault=""):
        super().__init__()
        self.fault, self.tokens, self.positions = fault, nn.Embedding(CLASSES, 8), nn.Embedding(LENGTH, 8)
        self.blocks, self.head = nn.ModuleList([Block(fault), Block()]), nn.Linear(8, CLASSES)

    def forward(self, ids):
        x, documents, outputs = self.tokens(ids) + self.positions.weight, (ids == 1).cumsum(1), []
        mask = ((documents[:, :, None] == documents[:, None]) & (ids[:, None] != 0)).tril()[:, None]
        for block in self.blocks:
            outputs.append(x := block(2 * x if self.fault == "between" else x, mask, self.positions.weight.sin()))
        return self.head(x + outputs[0].mean() if self.fault == "reads" else x)


class Encoder(nn.Module):
    def __init__(self):
        super().__init__()
        layer = nn.TransformerEncoderLayer(8, 2, 8, dropout=0.0, batch_first=True)
        self.tokens, self.encoder = nn.Embedding(CLASSES, 8), nn.TransformerEncoder(layer, 2)
        self.head = nn.Linear(8, CLASSES)

    def forward(self, ids):
        return self.head(self.encoder(self.tokens(ids)).cumsum(1))


def chain(dropout=0.0):
    return nn.Sequential(nn.Embedding(CLASSES, 8), *(Block(dropout=dropout) for _ in range(3)), nn.Linear(8, CLASSES))


@dataclass(frozen=True)
class Shifted(Planned):
    """The loss shifts the labels, and ignores those that are padding."""

    @cached_property
    def data(self):
        ids = torch.randint(CLASSES, (self.num_samples, LENGTH), generator=torch.Generator().manual_seed(1))
        return ids, ids.masked_fill(ids == 0, -100)

    @property
    def num_samples(self):
        return 2 * GLOBAL_BATCH

    def objective(self, outputs, labels):
        return cross_entropy(outputs[:, :-1].mT, labels[:, 1:])

    def evaluate(self, model):
        return {"train/loss": float(self.objective(model(self.data[0]), self.data[1]))}


OWN = {
    "packed": (Packed, split(2, data=2)),
    "packed by all_to_all": slow(Packed, split(2, EXCHANGE, "shard_data=true", "checkpointing=true")),
    "chain": slow(chain, split(2, pipeline=3)),
    "encoder": slow(Encoder, split(3, "checkpointing=true")),
}


@pytest.mark.parametrize(("make", "how"), OWN.values(), ids=OWN)
def test_context_parallelism_trains_a_users_model_like_a_plain_loop(make, how):
    assert_equal(trained(problem := made(make, kind=Shifted), how), plain_loop(problem))


@pytest.mark.slow
@pytest.mark.parametrize("way", ["context_attention=ring", EXCHANGE])
def test_activation_checkpointing_recomputes_the_same_dropout_masks(way):
    problem = made(partial(chain, 0.5), kind=Shifted)
    assert_equal(trained(problem, split(2, way, "checkpointing=true")), trained(problem, split(2, way)))


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        ("counts", "blocks.0 encodes or mixes positions before attention"),
        ("shifts", "blocks.0 mixes positions outside of attention"),  # by a weight that is zero at first
        slow("masks", "blocks.0 makes its own"),
        slow("between", "blocks.1 does not"),
        slow("reads", "blocks before blocks.1"),
    ],
)
def test_a_model_that_context_parallelism_would_train_wrongly_is_refused(fault, words):
    with pytest.raises(UserError, match=words):
        split(2)(checked, made(partial(Packed, fault), kind=Shifted))


def test_sizes_that_do_not_fit_are_refused():
    with pytest.raises(UserError, match=r"16 chunks.*24 positions.* algorithm.mesh.context=6"):
        split(8)(checked, llama())
    with pytest.raises(UserError, match=r"heads.*algorithm.mesh.context = 3.*got 4.* ring"):
        split(3, EXCHANGE)(checked, llama())
