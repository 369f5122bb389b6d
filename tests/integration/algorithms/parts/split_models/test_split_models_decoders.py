"""Hugging Face's decoders are split without a plan from the user, and train as in plain PyTorch."""

import json
from dataclasses import replace

import plain_loop
import pytest
import torch
from composed import execution, unchecked
from own_models import GLOBAL_BATCH, LEARNING_RATE, OPTIMIZERS, assert_equal, by_twinclock, checked
from split_models import CHECKPOINTING, SHARD, SPLITS, Split, mesh

from algorithms.parts.fsdp.blocks import find_blocks, find_untied_blocks
from harness.errors import UserError
from harness.problems.old_ways import OldWays

LLAMA = {"hidden_size": 16, "intermediate_size": 12, "num_attention_heads": 4, "num_key_value_heads": 2, "head_dim": 4}
EXPERTS = {"num_experts": 4, "num_experts_per_tok": 2, "moe_intermediate_size": 6}
CONFIGS = {
    "gpt2": {"n_embd": 8, "n_head": 2, "n_positions": 8, "attn_pdrop": 0.0, "embd_pdrop": 0.0, "resid_pdrop": 0.0},
    "llama": LLAMA,
    "qwen3": LLAMA | {"use_sliding_window": True, "sliding_window": 2, "max_window_layers": 1},
    "granite": LLAMA | {"embedding_multiplier": 2.0},
    "scaled": LLAMA | {"model_type": "granite", "logits_scaling": 2.0},
    "qwen2": LLAMA,
    "qwen3_moe": LLAMA | EXPERTS,
    "qwen2_moe": LLAMA | EXPERTS | {"shared_expert_intermediate_size": 6},
    "mistral": LLAMA | {"sliding_window": 2, "tie_word_embeddings": False},
    "phi": LLAMA | {"tie_word_embeddings": False},
    "phi3": LLAMA,
    "gemma": LLAMA,
    "gemma2": LLAMA | {"sliding_window": 2, "final_logit_softcapping": 0.25},
    "gemma3_text": LLAMA | {"sliding_window": 2},
}
PARTS = "distributed_optimizer=true", "tensor_overlap=backward", "checkpointing=selective", "fused=true"
RECIPE = mesh(2, 2, 1, *(f"algorithm.{each}" for each in PARTS), "hardware=sim_dgx")


SEQUENCE, CHUNKS = "algorithm.sequence_parallel=true", {"loss_chunk_tokens": 3}
SEQUENCE_PARALLEL = {
    "sequence": Split(("algorithm=tensor_parallel", SEQUENCE)),
    "sequence_overlap": mesh(1, 2, 1, SEQUENCE, "algorithm.tensor_overlap=all", CHECKPOINTING),
    "sequence_sharded": mesh(2, 2, 1, SEQUENCE, SHARD, CHECKPOINTING),
    "sequence_experts": mesh(2, 2, 1, SEQUENCE, "algorithm.mesh.expert=2"),
    "sequence_experts_sharded": mesh(2, 2, 1, SEQUENCE, "algorithm.mesh.expert=4", SHARD),
    "sequence_real": mesh(1, 2, 1, SEQUENCE, "algorithm.tensor_overlap=backward", "hardware=cpu"),
    "sequence_pipeline": mesh(1, 2, 2, SEQUENCE, "algorithm.tensor_overlap=backward", CHECKPOINTING),
}


@pytest.fixture(autouse=True)
def float64_norms(monkeypatch):
    """Gemma's norms would sum the gradients of their weights in float32, whose rounding depends on the split."""
    monkeypatch.setattr(torch.Tensor, "float", lambda x: x if x.dtype == torch.float64 else x.to(torch.float32))


def slow(*case):
    return pytest.param(*case, marks=pytest.mark.slow)


def decoder(folder, kind, lora_rank=0, **settings):
    """A tiny decoder. No degree divides its vocabulary, whose padding token is a byte of the text."""
    if lora_rank:
        pytest.importorskip("peft")
    common = {"vocab_size": 257, "num_hidden_layers": 2, "tie_word_embeddings": True, "bos_token_id": 0}
    common |= {"pad_token_id": ord("1")}
    (folder / "config.json").write_text(json.dumps({"model_type": kind, "eos_token_id": 0, **common, **CONFIGS[kind]}))
    (folder / "text.txt").write_text("é".join(str(number**3) for number in range(200)), encoding="utf-8")
    modules = {"gpt2": "[c_attn,c_proj]", "phi3": "[qkv_proj,gate_up_proj]"}.get(kind, "[q_proj,v_proj,down_proj]")
    chosen = {"model": folder / "config.json", "path": folder / "text.txt", "pretrained": "false", "tokenizer": "bytes"}
    chosen |= {"context": 4, "max_samples": 2 * GLOBAL_BATCH, "dtype": "float64"}
    chosen |= {"lora_rank": lora_rank, "lora_modules": modules, "lora_dropout": 0} | settings
    return unchecked("problem=huggingface", *(f"problem.{key}={value}" for key, value in chosen.items())).problem


@pytest.mark.slow(except_for=["llama-0-fsdp_plain-groups"])
@pytest.mark.parametrize(
    ("kind", "lora_rank", "name", "optimizer"),
    [
        ("gpt2", 0, "fsdp", "groups"),
        ("gpt2", 0, "zero_bubble_v", "groups"),
        ("gpt2", 0, "tensor_parallel", "adafactor"),
        ("gpt2", 2, "3d", "groups"),
        ("llama", 0, "fsdp_plain", "groups"),
        ("llama", 2, "zero_bubble_v", "groups"),
        ("llama", 2, "2d", "groups"),
        ("qwen3", 0, "3d_sharded", "groups"),
        ("gpt2", 2, "recipe", "groups"),
    ],
)
def test_a_decoder_trains_as_in_plain_pytorch(tmp_path, kind, lora_rank, name, optimizer):
    assert_trains_as_in_plain_pytorch(decoder(tmp_path, kind, lora_rank), name, optimizer)


@pytest.mark.slow(except_for=["phi3-0-sequence-adafactor"])
@pytest.mark.parametrize(
    ("kind", "lora_rank", "name", "optimizer"),
    [
        ("gemma2", 0, "sequence_pipeline", "groups"),
        ("phi3", 0, "sequence", "adafactor"),
        slow("llama", 2, "sequence_overlap", "groups"),
        slow("llama", 0, "sequence_sharded", "groups"),
        slow("gpt2", 0, "sequence_pipeline", "groups"),
        slow("phi3", 2, "sequence_sharded", "groups"),
        slow("phi", 0, "sequence_pipeline", "groups"),
        slow("qwen2_moe", 0, "sequence_overlap", "groups"),
        slow("qwen3_moe", 0, "sequence_experts", "groups"),
        slow("qwen3_moe", 0, "sequence_experts_sharded", "groups"),
        slow("qwen3", 0, "sequence_overlap", "groups"),
        *(slow(kind, 0, "sequence", "groups") for kind in ("qwen2", "mistral", "gemma", "gemma3_text", "granite")),
    ],
)
def test_a_decoder_with_sequence_parallelism_trains_as_in_plain_pytorch(tmp_path, kind, lora_rank, name, optimizer):
    assert_trains_as_in_plain_pytorch(decoder(tmp_path, kind, lora_rank), name, optimizer)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "lora_rank", "name"),
    [
        ("gemma2", 0, "sequence_sharded"),
        slow("gemma2", 0, "zero_bubble_v"),
        slow("scaled", 0, "sequence_pipeline"),
        slow("phi", 0, "hsdp"),
        slow("gpt2", 0, "sequence"),
        slow("llama", 0, "sequence_real"),
        slow("llama", 2, "3d_sharded"),
        slow("llama", 0, "fsdp_plain"),
    ],
)
def test_a_decoder_with_a_chunked_loss_trains_as_in_plain_pytorch(tmp_path, kind, lora_rank, name):
    assert_trains_as_in_plain_pytorch(decoder(tmp_path, kind, lora_rank, **CHUNKS), name, "groups")


def assert_trains_as_in_plain_pytorch(problem, name, optimizer):
    model = problem.build_model(torch.device("cpu"), 0)
    model.register_forward_hook(lambda _, inputs, output: output.logits.transpose(1, 2))
    batches = map(problem.gather, torch.arange(problem.num_samples).split(GLOBAL_BATCH))
    expected = plain_loop.train(model, batches, optimizer, LEARNING_RATE, max_grad_norm=0.3)
    # Llama's norms round to float32, which only a scaling of the loss by a power of 2 leaves as it is.
    split = (
        replace(SPLITS[name], workers=2, replicas=2)
        if name == "fsdp_plain"
        else (SPLITS | SEQUENCE_PARALLEL).get(name, RECIPE)
    )
    found = split(by_twinclock, problem, *OPTIMIZERS[optimizer], "algorithm.max_grad_norm=0.3")
    assert_equal(found, expected)


def test_a_decoders_vocabulary_is_not_split_for_an_old_checkpoint_or_its_own_loss(tmp_path):
    usual, own = decoder(tmp_path, "llama"), decoder(tmp_path, "llama", own_loss=True)
    assert usual.tensor_plan()["lm_head"] == "column"
    resumed = usual._copy_with_old_ways(OldWays(has_old_shards=True))
    assert "lm_head" not in resumed.without_data().tensor_plan() | own.tensor_plan()


def test_fsdp_gathers_a_decoder_block_by_block(tmp_path):
    problem = decoder(tmp_path, "llama")
    model, blocks = find_blocks(problem.build_model(torch.device("cpu"), 0), problem)
    assert find_untied_blocks(blocks, model) == [*model.model.layers, model.model.norm]


def test_a_decoder_that_computes_between_its_modules_cannot_be_pipelined(tmp_path):
    with pytest.raises(UserError, match="one layer after the other"):
        SPLITS["gpipe"](checked, decoder(tmp_path, "granite"))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["llama", "gemma2"])
def test_a_decoder_needs_about_the_memory_and_the_time_of_the_built_in_llama(tmp_path, kind):
    sizes = {"hidden_size": 2048, "intermediate_size": 8192, "num_attention_heads": 16, "num_key_value_heads": 8}
    sizes |= {"head_dim": 128, "num_hidden_layers": 2, "vocab_size": 64001, "max_position_embeddings": 16384}
    (tmp_path / "config.json").write_text(json.dumps({"model_type": kind, "tie_word_embeddings": False, **sizes}))
    theirs = (
        "problem=huggingface",
        "problem.fake=true",
        "problem.dtype=bfloat16",
        f"problem.model={tmp_path}/config.json",
    )
    own = "width=2048", "hidden=8192", "heads=16", "layers=2", "vocabulary=64001"
    mesh = "hardware=sim_dgx", "hardware.num_workers=4", "algorithm=megatron", "algorithm.mesh.tensor=4"
    found, built_in = (
        execution(*problem, *mesh, "problem.context=16384", "algorithm.batch_size=2", "tracking=none").metrics
        for problem in (theirs, ("problem=transformer_8b", *(f"problem.{each}" for each in own)))
    )
    for key in ("predicted/peak_memory_bytes_max", "predicted/step_s"):  # Gemma has more norms, and short windows
        assert found[key] == pytest.approx(built_in[key], rel=0.1)
