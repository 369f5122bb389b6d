"""Simulations with `hardware.values_on=cuda`, for a process of their own: a pretended GPU stays for good."""

from typing import NamedTuple

import numpy as np
import pretended_gpus
import torch
from composed import checked, execution

from algorithms.parts.combining.rules import Combining
from hardware.simulated.execution.real_values import release_replicas


class NoisyMean(Combining):
    is_elementwise = True

    def combine(self, updates, weights):
        return updates.mean(dim=0) + torch.randn_like(updates[0])


class Trained(NamedTuple):
    run_s: float
    weights: np.ndarray  # those of all snapshots
    sent_bytes: int
    gpu_bytes: int


def open_gpu(is_pretended):
    if is_pretended:
        pretended_gpus.MEMORY_BYTES = 2**31  # `limit_memory` takes it from the host
        pretended_gpus.show_gpus()
    torch.cuda.init()


def train(words):
    release_replicas()
    before = torch.cuda.memory_allocated()
    torch.cuda.reset_peak_memory_stats()
    done = execution(*words.split())
    assert done.failure is None, getattr(done.failure, "details", "") or done.failure
    weights = torch.cat([observation.parameters.flatten() for observation in done.observations]).numpy()
    sent_bytes = sum(worker.sent_bytes for worker in done.workers)
    return Trained(done.run_s, weights, sent_bytes, torch.cuda.max_memory_allocated() - before)


def list_notes(words):
    return checked(*words.split())[1]


def limit_memory(size_bytes):
    """Take all but `size_bytes` of the GPU's free memory, until this is called with None."""
    vars(limit_memory).clear()
    release_replicas()
    torch.cuda.empty_cache()
    if size_bytes is not None:
        limit_memory.ballast = torch.empty(torch.cuda.mem_get_info()[0] - size_bytes, dtype=torch.uint8, device="cuda")
