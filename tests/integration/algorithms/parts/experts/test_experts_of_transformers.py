"""The mixtures of experts of transformers train with divided experts as they do in a plain loop."""

import json
from dataclasses import replace

import plain_loop
import pytest
import torch
from composed import unchecked
from lasting import outcome_of, weights_of
from own_models import ADAMW, GLOBAL_BATCH, LEARNING_RATE, assert_equal, by_twinclock, checked
from split_models import CHECKPOINTING, SHARD, mesh

from harness.errors import UserError

CPU = torch.device("cpu")
SIZES = {"vocab_size": 256, "hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 2, "head_dim": 4}
SIZES |= {"num_attention_heads": 2, "num_key_value_heads": 2, "num_experts_per_tok": 2, "initializer_range": 0.3}
LATENT = {"q_lora_rank": 6, "kv_lora_rank": 4, "qk_nope_head_dim": 2, "qk_rope_head_dim": 4, "v_head_dim": 2}
KINDS = {
    "qwen3_moe": {"num_experts": 8, "moe_intermediate_size": 4, "norm_topk_prob": True},
    "qwen2_moe": {"num_experts": 4, "moe_intermediate_size": 4, "shared_expert_intermediate_size": 4},
    "mixtral": {"num_local_experts": 4, "router_aux_loss_coef": 0.5},
    "gpt_oss": {"num_local_experts": 4, "sliding_window": 2, "quantization_config": {"quant_method": "mxfp4"}},
    "deepseek_v3": {"n_routed_experts": 8, "n_group": 2, "topk_group": 1, "first_k_dense_replace": 1, **LATENT}
    | {"moe_intermediate_size": 4, "quantization_config": {"quant_method": "fp8"}},
}
SEQUENCE, ZERO = "algorithm.sequence_parallel=true", "algorithm.distributed_optimizer=true"
CLIPPED = "algorithm.max_grad_norm=0.3"
IN_FLOAT32 = 1e-7  # DeepSeek's code rounds each worker's term of the gradients of routers and latents to float32
slow = pytest.mark.slow


@pytest.fixture
def problem_of(tmp_path, monkeypatch):
    pytest.importorskip("transformers")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("HF_DEACTIVATE_ASYNC_LOAD", "1")  # its threads, and that of tqdm, would outlive the test
    monkeypatch.setattr("tqdm.tqdm.monitor_interval", 0)
    (tmp_path / "text.txt").write_text("To be, or not to be, that is the question. " * 3)

    def made(kind, *more):
        (tmp_path / "config.json").write_text(json.dumps({"model_type": kind} | SIZES | KINDS[kind]))
        files = f"model={tmp_path / 'config.json'}", f"path={tmp_path / 'text.txt'}", "tokenizer=bytes"
        sizes = "context=4", f"max_samples={2 * GLOBAL_BATCH}", "test_fraction=0", "dtype=float64", "pretrained=false"
        return unchecked("problem=huggingface", *(f"problem.{each}" for each in (*files, *sizes, *more))).problem

    return made


def divided(experts, *layout, context=1):
    split = mesh(*layout)
    settings = f"algorithm.mesh.expert={experts}", f"algorithm.mesh.context={context}", "algorithm.micro_batches=1"
    return replace(split, settings=(*split.settings, *settings), workers=split.workers * context)


def by_pytorch(problem):
    model = problem.build_model(CPU, 0)
    model.register_forward_hook(lambda _, inputs, outputs: outputs.logits.transpose(1, 2))
    batches = map(problem.gather, torch.arange(problem.num_samples).split(GLOBAL_BATCH))
    return plain_loop.train(model, batches, "adamw", LEARNING_RATE, max_grad_norm=0.3)


CASES = {
    "qwen3_moe sequence": divided(4, 2, 2, 1, SEQUENCE, ZERO),
    "qwen3_moe stages": divided(2, 1, 2, 2, SEQUENCE, CHECKPOINTING, "algorithm.tensor_overlap=all"),
    "qwen3_moe replicated": divided(1, 1, 2, 1, SEQUENCE),
    "qwen3_moe context": divided(4, 2, 1, 1, SHARD, context=2),
    "qwen3_moe context and sequence": divided(4, 1, 2, 1, SEQUENCE, ZERO, context=2),
    "qwen2_moe shared": divided(2, 1, 2, 1, SEQUENCE),
    "mixtral tensor": divided(2, 1, 2, 1),
    "gpt_oss sharded": divided(2, 2, 1, 2, SHARD),
    "deepseek_v3 sequence": divided(2, 1, 2, 1, SEQUENCE, "algorithm.tensor_overlap=backward"),
    "deepseek_v3 tensor": divided(4, 2, 2, 1, SHARD, CHECKPOINTING),
    "deepseek_v3 stages": divided(2, 2, 1, 2, ZERO),
}


@pytest.mark.parametrize("case", [pytest.param(each, marks=() if "3 seq" in each else slow) for each in CASES])
def test_hugging_face_mixtures_of_experts_get_the_weights_of_a_plain_loop(case, problem_of):
    problem = problem_of(case.split()[0])
    atol = IN_FLOAT32 if "deepseek" in case else 1e-10
    assert_equal(CASES[case](by_twinclock, problem, *ADAMW, CLIPPED), by_pytorch(problem), atol)


@slow
@pytest.mark.parametrize("settings", [(), (SHARD, CHECKPOINTING)])
def test_the_auxiliary_loss_is_that_of_each_workers_batch(problem_of, settings):
    problem = problem_of("mixtral", "own_loss=true")
    model = problem.build_model(CPU, 0)
    optimizer = torch.optim.SGD(model.parameters(), LEARNING_RATE)
    for batch in torch.arange(problem.num_samples).split(GLOBAL_BATCH):
        for ids, following in map(problem.gather, batch.chunk(2)):
            (model(ids, labels=ids, shift_labels=following, output_router_logits=True).loss / 2).backward()
        optimizer.step()
        optimizer.zero_grad()
    assert_equal(divided(2, 2, 1, 1, *settings)(by_twinclock, problem), model.state_dict())


@slow
@pytest.mark.parametrize("layout", [(1, 2, 1), (1, 2, 1, SEQUENCE), (2, 1, 1, SHARD, "algorithm.shard_frozen=true")])
def test_attention_adapters_train_while_the_experts_stay_frozen(problem_of, layout):
    pytest.importorskip("peft")
    problem = problem_of("deepseek_v3", "lora_rank=2", "lora_modules=[q_b_proj,kv_a_proj_with_mqa,kv_b_proj]")
    assert_equal(divided(2, *layout)(by_twinclock, problem, *ADAMW, CLIPPED), by_pytorch(problem), IN_FLOAT32)


@slow
def test_adapters_on_sharded_experts_are_refused(problem_of):
    pytest.importorskip("peft")
    problem = problem_of("qwen3_moe", "lora_rank=2", "lora_modules=[q_proj,gate_proj,up_proj,down_proj]")
    with pytest.raises(UserError, match="cannot divide experts that have LoRA adapters"):
        divided(2, 2, 1, 1)(checked, problem)


@slow
@pytest.mark.parametrize("kind", ["qwen3_moe", "gpt_oss", "deepseek_v3"])
@pytest.mark.parametrize("place", ["main", "workers"])
def test_transformers_loads_the_final_weights(kind, place, problem_of, tmp_path):
    problem, folder = problem_of(kind, "dtype=float32"), tmp_path / "run"
    settings = "tracking=files", "target.loss=null", f"evaluate_on={place}"
    weights_of(outcome := outcome_of(divided(2, 2, 1, 1)(checked, problem, *settings)[0], folder), folder)
    (saved,) = (path.parent for path in folder.rglob("config.json"))
    model = pytest.importorskip("transformers").AutoModelForCausalLM.from_pretrained(saved)
    with torch.no_grad():
        assert problem.evaluate(model)["train/loss"] == pytest.approx(outcome.rows[-1]["train/loss"], rel=1e-6)
    assert outcome.rows[-1]["train/loss"] < outcome.rows[0]["train/loss"]
