"""A padded batch through Transformers with each kind of FlashAttention, for one rank of sim_dgx."""

import kernels
import torch
from transformers import AutoModelForCausalLM, MistralConfig

SIZES = {"vocab_size": 50, "hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 1, "sliding_window": 5}
tokens = torch.randint(50, (2, 12), device="cuda")
mask = torch.arange(12, device="cuda") >= torch.tensor([[0], [4]], device="cuda")


def logits(attention):
    torch.manual_seed(0)
    config = MistralConfig(**SIZES, num_attention_heads=4, num_key_value_heads=2, initializer_range=0.2)
    model = AutoModelForCausalLM.from_config(config, attn_implementation=attention, dtype=torch.float16).cuda()
    return model(tokens, attention_mask=mask.long()).logits[mask]


for each in "flash_attention_2", "flash_attention_3", "kernels-community/flash-attn2":
    torch.testing.assert_close(logits(each), logits("eager"), rtol=0, atol=0.02)  # float16 rounds logits of 4 by 0.004
assert kernels.get_kernel("varunneal/flash-attention-3").flash_attn_interface.flash_attn_func
print("all agree")
kernels.get_kernel("kernels-community/activation")
