"""Hugging Face's decoders are split without a plan from the user, and train as in plain PyTorch."""

import json
from dataclasses import replace

import plain_loop
import pytest
import torch
from composed import unchecked
from own_models import GLOBAL_BATCH, LEARNING_RATE, OPTIMIZERS, assert_equal, by_twinclock, checked
from split_models import SPLITS, mesh

from algorithms.parts.fsdp.blocks import in_blocks, untied
from harness.errors import UserError

pytestmark = pytest.mark.ci

LLAMA = {"hidden_size": 16, "intermediate_size": 12, "num_attention_heads": 4, "num_key_value_heads": 2, "head_dim": 4}
CONFIGS = {
    "gpt2": {"n_embd": 8, "n_head": 2, "n_positions": 8, "attn_pdrop": 0.0, "embd_pdrop": 0.0, "resid_pdrop": 0.0},
    "llama": LLAMA,
    "qwen3": LLAMA | {"use_sliding_window": True, "sliding_window": 2, "max_window_layers": 1},
    "granite": LLAMA | {"logits_scaling": 2.0},
}
PARTS = "distributed_optimizer=true", "tensor_overlap=backward", "checkpointing=selective", "fused=true"
RECIPE = mesh(2, 2, 1, *(f"algorithm.{each}" for each in PARTS), "hardware=sim_dgx")


def decoder(folder, kind, lora_rank=0):
    common = {"vocab_size": 256, "num_hidden_layers": 2, "tie_word_embeddings": True, "bos_token_id": 0}
    (folder / "config.json").write_text(json.dumps({"model_type": kind, "eos_token_id": 0, **common, **CONFIGS[kind]}))
    (folder / "text.txt").write_text(" ".join(str(number**3) for number in range(200)))
    modules = "[c_attn,c_proj]" if kind == "gpt2" else "[q_proj,v_proj,down_proj]"
    chosen = {"model": folder / "config.json", "path": folder / "text.txt", "pretrained": "false", "tokenizer": "bytes"}
    chosen |= {"context": 4, "max_samples": 2 * GLOBAL_BATCH, "dtype": "float64"}
    chosen |= {"lora_rank": lora_rank, "lora_modules": modules, "lora_dropout": 0}
    return unchecked("problem=huggingface", *(f"problem.{key}={value}" for key, value in chosen.items())).problem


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
    problem = decoder(tmp_path, kind, lora_rank)
    model = problem.build_model(torch.device("cpu"), 0)
    model.register_forward_hook(lambda _, inputs, output: output.logits.transpose(1, 2))
    batches = map(problem.gather, torch.arange(problem.num_samples).split(GLOBAL_BATCH))
    expected = plain_loop.train(model, batches, optimizer, LEARNING_RATE, max_grad_norm=0.3)
    # Llama's norms round to float32, which only a scaling of the loss by a power of 2 leaves as it is.
    split = replace(SPLITS[name], workers=2, replicas=2) if name == "fsdp_plain" else SPLITS.get(name, RECIPE)
    found = split(by_twinclock, problem, *OPTIMIZERS[optimizer], "algorithm.max_grad_norm=0.3")
    assert_equal(found, expected)


def test_fsdp_gathers_a_decoder_block_by_block(tmp_path):
    problem = decoder(tmp_path, "llama")
    model, blocks = in_blocks(problem.build_model(torch.device("cpu"), 0), problem)
    assert untied(blocks, model) == [*model.model.layers, model.model.norm]


def test_a_decoder_that_computes_between_its_modules_is_not_cut(tmp_path):
    with pytest.raises(UserError, match="does more than call one layer after the other"):
        SPLITS["gpipe"](checked, decoder(tmp_path, "granite"))
