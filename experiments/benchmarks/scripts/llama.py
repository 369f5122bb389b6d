"""An ordinary script for torchrun: Transformers' Llama 3 8B under FSDP2 on GPUs, with random tokens.

twinclock launch --hardware sim_dgx --nproc-per-node 8 --fake experiments/benchmarks/scripts/llama.py
"""

import argparse
import os

import torch
import torch.distributed as dist
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard

LLAMA_3_8B = {
    "vocab_size": 128_256,
    "hidden_size": 4096,
    "intermediate_size": 14_336,
    "num_hidden_layers": 32,
    "num_attention_heads": 32,
    "num_key_value_heads": 8,
    "max_position_embeddings": 8192,
}


def main() -> None:
    """Train with float32 parameters and AdamW, and compute in bfloat16."""
    from transformers import AutoConfig, AutoModelForCausalLM, LlamaConfig  # noqa: PLC0415 - optional

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", help="a folder with the config.json of another decoder")
    parser.add_argument("--tokens", type=int, default=4096, help="tokens of the one sequence of each rank")
    options = parser.parse_args()
    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group("nccl")
    config = AutoConfig.from_pretrained(options.model) if options.model else LlamaConfig.from_dict(LLAMA_3_8B)
    with torch.device("meta"):
        model = AutoModelForCausalLM.from_config(config, dtype=torch.float32)
    policy = MixedPrecisionPolicy(param_dtype=torch.bfloat16, reduce_dtype=torch.float32)
    # An embedding and a head with the same weight are sharded together, with the whole model.
    ends = () if config.tie_word_embeddings else (model.model.embed_tokens, model.lm_head)
    for module in (*model.model.layers, model.model.norm, *ends, model):  # the blocks of algorithm=fsdp
        fully_shard(module, mp_policy=policy)
    model.to_empty(device="cuda")
    model.init_weights()
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
    for step in range(1000):
        tokens = torch.randint(config.vocab_size, (1, options.tokens), device="cuda")
        loss = model(input_ids=tokens, labels=tokens, use_cache=False).loss
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        if step % 10 == 0:
            print(f"step {step}: loss {loss.item():.3f}")
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
