"""The script for torchrun with which `overhead.py` compares the harness's FSDP and pipeline on the model of `mnist1d`.

Its arguments are a file with the signals and labels, the algorithm, the batch size, the micro-batches and the steps.
The model is split as the harness splits it by default: FSDP gathers it as one block, since it is small.
"""

import json
import os
import sys
import time
from collections.abc import Callable

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.distributed.pipelining import PipelineStage, Schedule1F1B
from torch.nn.functional import cross_entropy

CHANNELS = 32
LEARNING_RATE = 0.05
FIRST_STAGE_LAYERS = 2
UNTIMED_STEPS = 5  # the first steps connect the stages and compile the convolutions

Step = Callable[[torch.Tensor, torch.Tensor], None]


class GlobalMaxPool(nn.Module):
    """The largest value of each channel."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, channels, points) to (batch, channels)."""
        return x.max(2).values


def build_layers() -> list[nn.Module]:
    """Return four convolutions and the head."""
    layers: list[nn.Module] = []
    for inputs, stride in [(1, 2), (CHANNELS, 1), (CHANNELS, 1), (CHANNELS, 1)]:
        convolution = nn.Conv1d(inputs, CHANNELS, 5, stride, padding=2)
        layers.append(nn.Sequential(convolution, nn.GroupNorm(4, CHANNELS), nn.ReLU()))
    return [*layers, nn.Sequential(GlobalMaxPool(), nn.LayerNorm(CHANNELS), nn.Linear(CHANNELS, 10))]


def build_fsdp() -> tuple[nn.Module, Step]:
    """Return the sharded model, and a function that computes its gradients."""
    model = nn.Sequential(*build_layers())
    fully_shard(model, mesh=init_device_mesh("cpu", (dist.get_world_size(),)))
    return model, lambda signals, labels: cross_entropy(model(signals), labels).backward()


def build_pipeline(micro_batches: int) -> tuple[nn.Module, Step]:
    """Return this rank's stage of two, and a function that computes its gradients."""
    rank = dist.get_rank()
    layers = build_layers()
    stage = nn.Sequential(*(layers[:FIRST_STAGE_LAYERS] if rank == 0 else layers[FIRST_STAGE_LAYERS:]))
    schedule = Schedule1F1B(PipelineStage(stage, rank, 2, torch.device("cpu")), micro_batches, loss_fn=cross_entropy)
    if rank == 0:
        return stage, lambda signals, labels: schedule.step(signals)
    return stage, lambda signals, labels: schedule.step(target=labels)


def main() -> None:
    """Train. Rank 0 prints the seconds of a step."""
    file, algorithm, *numbers = sys.argv[1:]
    batch_size, micro_batches, steps = map(int, numbers)
    signals, labels = torch.load(file)
    dist.init_process_group("gloo")
    torch.manual_seed(0)
    model, compute_gradients = build_fsdp() if algorithm == "fsdp" else build_pipeline(micro_batches)
    optimizer = torch.optim.SGD(model.parameters(), LEARNING_RATE)
    torch.manual_seed(dist.get_rank() if algorithm == "fsdp" else 0)  # the stages of a pipeline share their batches
    batches = torch.randint(len(labels), (UNTIMED_STEPS + steps, batch_size))
    for step, samples in enumerate(batches):
        if step == UNTIMED_STEPS:
            begin_s = time.perf_counter()
        optimizer.zero_grad()
        compute_gradients(signals[samples], labels[samples])
        optimizer.step()
    if dist.get_rank() == 0:
        print(json.dumps((time.perf_counter() - begin_s) / steps), flush=True)
    dist.barrier()
    os._exit(0)  # torch's own end of gloo aborts now and then


if __name__ == "__main__":
    main()
