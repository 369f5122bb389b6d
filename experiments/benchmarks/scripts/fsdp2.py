"""A plain FSDP2 script that initialises from meta, trains, evaluates, and saves by torch.distributed.checkpoint.

    torchrun --nproc-per-node 8 fsdp2.py FOLDER STEPS VOCABULARY LAYERS WIDTH HIDDEN HEADS CONTEXT

It takes only the layers of its model from Twinclock. It creates FOLDER/first_step after its first step.
"""

import sys
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict
from torch.distributed.fsdp import fully_shard
from torch.nn.functional import cross_entropy

from harness.problems.tokens.transformer_layers import Sizes, transformer


def main(folder: Path, steps: int, sizes: Sizes) -> None:
    """Run one rank."""
    dist.init_process_group("gloo")
    model = transformer(sizes, torch.float32, torch.device("meta"), seed=0)
    for module in [*model, model]:
        fully_shard(module).set_force_sum_reduction_for_comms(True)  # gloo cannot average
    model.to_empty(device="cpu")
    torch.manual_seed(dist.get_rank())
    with torch.no_grad():
        for tensor in [*(weight.to_local() for weight in model.parameters()), *model.buffers()]:  # type: ignore[attr-defined]
            tensor.normal_(std=0.02)
    optimizer = torch.optim.AdamW(model.parameters(), 3e-4)

    def loss() -> torch.Tensor:
        tokens = torch.randint(sizes.vocabulary, (1, sizes.context + 1))
        return cross_entropy(model(tokens[:, :-1]).flatten(0, 1), tokens[:, 1:].flatten())

    for _ in range(steps):
        loss().backward()
        optimizer.step()
        optimizer.zero_grad()
        (folder / "first_step").touch()
    dcp.save(dict(zip(("model", "optimizer"), get_state_dict(model, optimizer), strict=True)), checkpoint_id=folder)
    with torch.no_grad():
        dist.all_reduce(loss())
    dist.barrier()
    dist.destroy_process_group()


if __name__ == "__main__":
    vocabulary, layers, width, hidden, heads, context = map(int, sys.argv[3:])
    sizes = Sizes(vocabulary, layers, width, hidden, heads, heads, context, rotary_base=5e5, norm_epsilon=1e-5)
    main(Path(sys.argv[1]), int(sys.argv[2]), sizes)
