"""The judge of training: a loop of plain PyTorch. It imports nothing of Twinclock.

`torchrun --nproc-per-node 2 plain_loop.py FILE` trains the job in that file with DistributedDataParallel, and writes
rank 0's `state_dict` in its place.
"""

import sys

import torch
import torch.distributed as dist
from torch.nn.functional import cross_entropy


def adamw_with_groups(model, learning_rate):
    """AdamW with a weight decay of 0.1, but none on biases and norms."""
    matrices, vectors = ([p for p in model.parameters() if (p.ndim > 1) == wanted] for wanted in (True, False))
    groups = [{"params": matrices}, {"params": vectors, "weight_decay": 0.0}]
    return [torch.optim.AdamW(groups, learning_rate, weight_decay=0.1)]


def muon_with_adamw(model, learning_rate):
    matrices, others = ([p for p in model.parameters() if (p.ndim == 2) == wanted] for wanted in (True, False))
    muon = torch.optim.Muon(matrices, learning_rate, weight_decay=0.01, adjust_lr_fn="match_rms_adamw")
    return [muon, torch.optim.AdamW(others, learning_rate, weight_decay=0.01)]


OPTIMIZERS = {
    "sgd": lambda model, learning_rate: [torch.optim.SGD(model.parameters(), learning_rate)],
    "adamw": lambda model, learning_rate: [torch.optim.AdamW(model.parameters(), learning_rate, weight_decay=0.1)],
    "adafactor": lambda model, learning_rate: [torch.optim.Adafactor(model.parameters(), learning_rate)],
    "groups": adamw_with_groups,
    "muon": muon_with_adamw,
}


def train(model, batches, optimizer, learning_rate, max_grad_norm=None, autocast=False):
    """Take a step for each pair of inputs and labels, and return the model's `state_dict`."""
    optimizers = OPTIMIZERS[optimizer](model, learning_rate)
    for inputs, labels in batches:
        with torch.autocast("cpu", torch.bfloat16, enabled=autocast):
            loss = cross_entropy(model(inputs), labels)
        loss.backward()
        if max_grad_norm is not None:
            torch.nn.utils.clip_grad_norm_(model.parameters(), max_grad_norm)
        for each in optimizers:
            each.step()
            each.zero_grad()
    return model.state_dict()


if __name__ == "__main__":
    model, batches, *settings = torch.load(sys.argv[1], weights_only=False)
    dist.init_process_group("gloo")
    own = [[each.chunk(dist.get_world_size())[dist.get_rank()] for each in batch] for batch in batches]
    train(torch.nn.parallel.DistributedDataParallel(model), own, *settings)
    if dist.get_rank() == 0:
        torch.save(model.state_dict(), sys.argv[1])
    dist.barrier()
    dist.destroy_process_group()
