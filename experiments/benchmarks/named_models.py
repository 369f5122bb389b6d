"""The sizes of public models, by their names in published tables: the part of config.json that decides a step."""

from typing import Any


def _make_dense(
    kind: str, layers: int, width: int, hidden: int, heads: int, kv_heads: int, vocab: int
) -> dict[str, Any]:
    sizes = {"num_hidden_layers": layers, "hidden_size": width, "intermediate_size": hidden, "vocab_size": vocab}
    attention = {"num_attention_heads": heads, "num_key_value_heads": kv_heads, "head_dim": width // heads}
    return {"model_type": kind, "tie_word_embeddings": False, "max_position_embeddings": 2**20} | sizes | attention


def _make_qwen3_moe(layers: int, width: int, heads: int, hidden: int) -> dict[str, Any]:
    experts = {"num_experts": 128, "num_experts_per_tok": 8, "moe_intermediate_size": hidden, "norm_topk_prob": True}
    dense = _make_dense("qwen3_moe", layers, width, hidden=3 * width, heads=heads, kv_heads=4, vocab=151936)
    return dense | experts | {"head_dim": 128}


def _make_deepseek(heads: int, vocab: int, experts: int, dense_layers: int, groups: tuple[int, int]) -> dict[str, Any]:
    config = _make_dense("deepseek_v3", layers=61, width=7168, hidden=18432, heads=heads, kv_heads=heads, vocab=vocab)
    del config["head_dim"]  # its latent attention has the following sizes instead
    config |= {"q_lora_rank": 1536, "kv_lora_rank": 512}
    config |= {"qk_nope_head_dim": 128, "qk_rope_head_dim": 64, "v_head_dim": 128}
    config |= {"n_routed_experts": experts, "n_shared_experts": 1, "num_experts_per_tok": 8}
    config |= {"moe_intermediate_size": 2048, "first_k_dense_replace": dense_layers}
    num_groups, groups_per_token = groups  # the experts form groups, and a token goes to only some of these
    return config | {"n_group": num_groups, "topk_group": groups_per_token}


def _make_gpt_oss(layers: int, experts: int) -> dict[str, Any]:
    specifics = {"head_dim": 64, "num_local_experts": experts, "num_experts_per_tok": 4, "sliding_window": 128}
    return _make_dense("gpt_oss", layers, width=2880, hidden=2880, heads=64, kv_heads=8, vocab=201088) | specifics


CONFIGS = {  # by name, in lower case and without spaces or hyphens: "llama27b" is Llama 2 7B
    "llama27b": _make_dense("llama", layers=32, width=4096, hidden=11008, heads=32, kv_heads=32, vocab=32000),
    "llama270b": _make_dense("llama", layers=80, width=8192, hidden=28672, heads=64, kv_heads=8, vocab=32000),
    "llama38b": _make_dense("llama", layers=32, width=4096, hidden=14336, heads=32, kv_heads=8, vocab=128256),
    "llama370b": _make_dense("llama", layers=80, width=8192, hidden=28672, heads=64, kv_heads=8, vocab=128256),
    "llama3405b": _make_dense("llama", layers=126, width=16384, hidden=53248, heads=128, kv_heads=8, vocab=128256),
    "qwen2.57b": _make_dense("qwen2", layers=28, width=3584, hidden=18944, heads=28, kv_heads=4, vocab=152064),
    "qwen2.532b": _make_dense("qwen2", layers=64, width=5120, hidden=27648, heads=40, kv_heads=8, vocab=152064),
    "qwen3moe30b": _make_qwen3_moe(layers=48, width=2048, heads=32, hidden=768),
    "qwen3235ba22b": _make_qwen3_moe(layers=94, width=4096, heads=64, hidden=1536),
    "deepseekv3671b": _make_deepseek(heads=128, vocab=129280, experts=256, dense_layers=3, groups=(8, 4)),
    "kimik2": _make_deepseek(heads=64, vocab=163840, experts=384, dense_layers=1, groups=(1, 1)),
    "gptoss20b": _make_gpt_oss(layers=24, experts=32),
    "gptoss120b": _make_gpt_oss(layers=36, experts=128),
}


def config_of(name: str) -> dict[str, Any] | None:
    """Return the configuration of a model, whatever spaces and hyphens its name has; None if it is unknown.

    >>> config_of("Llama3 70B 2-node") == config_of("llama3-70b") != None
    True
    """
    return CONFIGS.get(name.lower().removesuffix("2-node").replace(" ", "").replace("-", ""))


def causal_flops_per_token(config: dict[str, Any], context: int) -> float:
    """Return the flops of a Llama or a Qwen as Megatron-LM counts them: active weights, and half of the attention.

    >>> round(causal_flops_per_token(config_of("Qwen3-235B-A22B"), 4096) / 1e9)
    148
    """
    width = config["hidden_size"]
    head_size = config["head_dim"]
    layers = config["num_hidden_layers"]
    queries = head_size * config["num_attention_heads"]
    keys = head_size * config["num_key_value_heads"]
    hidden = config.get("num_experts_per_tok", 1) * config.get("moe_intermediate_size", config["intermediate_size"])
    # A block's matrices are the query and the output, the key and the value, and the three of SwiGLU.
    weights = layers * width * (2 * queries + 2 * keys + 3 * hidden) + width * config["vocab_size"]
    attention_products = layers * queries * context  # two matmuls, each over half of the context on average
    return 6.0 * (weights + attention_products)  # each product takes 2 flops forward, and 4 backward
