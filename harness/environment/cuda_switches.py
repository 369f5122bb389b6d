"""Sets torch's global switches for GPU kernels. They affect real GPUs, and the costs of simulated ones."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch


@contextmanager
def switched(tf32: bool | None, cudnn_benchmark: bool = False) -> Iterator[None]:
    """Run a block with the settings `hardware.tf32` and `hardware.cudnn_benchmark`. The defaults change nothing.

    It sets `allow_tf32`, which sets torch's newer `fp32_precision` too. Setting only the newer switch would break code
    that reads the older one.
    """
    backends: Any = torch.backends
    switches = (backends.cuda.matmul, backends.cudnn.conv, backends.cudnn.rnn)
    old_precisions = {backend: backend.fp32_precision for backend in switches}
    old_benchmark = backends.cudnn.benchmark
    if tf32 is not None:
        backends.cuda.matmul.allow_tf32 = backends.cudnn.allow_tf32 = tf32
    if cudnn_benchmark:
        backends.cudnn.benchmark = True
    try:
        yield
    finally:
        if cudnn_benchmark:
            backends.cudnn.benchmark = old_benchmark
        if tf32 is not None:
            backends.cuda.matmul.allow_tf32 = old_precisions[backends.cuda.matmul] == "tf32"
            backends.cudnn.allow_tf32 = old_precisions[backends.cudnn.conv] == "tf32"
            for backend, precision in old_precisions.items():
                backend.fp32_precision = precision
