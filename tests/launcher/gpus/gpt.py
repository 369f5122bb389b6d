"""A small language model, trained as nanoGPT's train.py does it: accumulated gradients, autocast, a fused optimizer."""

import inspect
import math
import os
import sys
from contextlib import nullcontext

import torch
import torch.distributed as dist
from torch.nn import functional
from torch.nn.parallel import DistributedDataParallel

DTYPE = sys.argv[1]
ACCUMULATED, BATCH, BLOCK, WIDTH, HEADS, TOKENS = 2, 4, 8, 16, 2, 11


class Block(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.before, self.between = torch.nn.LayerNorm(WIDTH), torch.nn.LayerNorm(WIDTH)
        self.attention, self.projection = torch.nn.Linear(WIDTH, 3 * WIDTH), torch.nn.Linear(WIDTH, WIDTH)
        self.mlp = torch.nn.Sequential(
            torch.nn.Linear(WIDTH, 4 * WIDTH), torch.nn.GELU(), torch.nn.Linear(4 * WIDTH, WIDTH)
        )

    def forward(self, x):
        heads = [it.view(*it.shape[:2], HEADS, -1).transpose(1, 2) for it in self.attention(self.before(x)).chunk(3, 2)]
        mixed = functional.scaled_dot_product_attention(*heads, is_causal=True)
        x = x + self.projection(mixed.transpose(1, 2).reshape(x.shape))
        return x + self.mlp(self.between(x))


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.tokens, self.places = torch.nn.Embedding(TOKENS, WIDTH), torch.nn.Embedding(BLOCK, WIDTH)
        self.blocks, self.head = torch.nn.Sequential(Block(), Block()), torch.nn.Linear(WIDTH, TOKENS, bias=False)
        self.tokens.weight = self.head.weight

    def forward(self, x, y):
        x = self.blocks(self.tokens(x) + self.places(torch.arange(x.shape[1], device=x.device)))
        return functional.cross_entropy(self.head(x).view(-1, TOKENS), y.view(-1))


device = "cuda" if torch.cuda.is_available() else "cpu"
dist.init_process_group(backend="nccl" if device == "cuda" else "gloo")
if device == "cuda":
    device = f"cuda:{os.environ['LOCAL_RANK']}"
    torch.cuda.set_device(device)
kind = "cuda" if "cuda" in device else "cpu"
torch.manual_seed(1337)
torch.backends.cuda.matmul.allow_tf32 = torch.backends.cudnn.allow_tf32 = True
context = nullcontext() if DTYPE == "float64" else torch.amp.autocast(device_type=kind, dtype=getattr(torch, DTYPE))
scaler = torch.amp.GradScaler(kind, enabled=DTYPE == "float16")
model = Model().to(device)
if DTYPE == "float64":
    model.double()
fused = "fused" in inspect.signature(torch.optim.AdamW).parameters and kind == "cuda"
optimizer = torch.optim.AdamW(model.parameters(), lr=3e-3, betas=(0.9, 0.95), fused=fused)
model = DistributedDataParallel(torch.compile(model), device_ids=[int(os.environ["LOCAL_RANK"])] if fused else None)
text = torch.arange(1000) ** 2 % TOKENS
drawn = torch.Generator().manual_seed(dist.get_rank())


def batch():
    begins = torch.randint(len(text) - BLOCK, (BATCH,), generator=drawn).tolist()
    x, y = (torch.stack([text[i + shift : i + shift + BLOCK] for i in begins]) for shift in (0, 1))
    if kind == "cuda":
        return x.pin_memory().to(device, non_blocking=True), y.pin_memory().to(device, non_blocking=True)
    return x.to(device), y.to(device)


for _ in range(int(sys.argv[2])):
    for part in range(ACCUMULATED):
        model.require_backward_grad_sync = part == ACCUMULATED - 1
        with context:
            loss = model(*batch()) / ACCUMULATED
        scaler.scale(loss).backward()
    scaler.unscale_(optimizer)
    norm = torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    scaler.step(optimizer)
    scaler.update()
    optimizer.zero_grad(set_to_none=True)
    if dist.get_rank() == 0:
        print("loss", loss.item().hex())
    assert math.isfinite(norm) or DTYPE == "float16"
dist.destroy_process_group()
