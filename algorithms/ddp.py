"""Synchronous data parallel SGD by torch's DistributedDataParallel (Li et al., VLDB 2020, section 3).

It computes what `all_reduce` does, but gradients are all-reduced in buckets of layers. Each bucket is sent as soon as
the backward pass has filled it, so that communication overlaps the backward pass of earlier layers (section
3.2.3).

Torch compresses by communication hooks. We use two of its own: float16, and PowerSGD, which sends uncompressed
gradients in the first two steps, until torch has rebuilt its gradient buckets. PowerSGD sends the parts of a bucket
one after the other, from gloo's own threads. With several buckets, workers would do so in different orders, and gloo
would add what does not belong together, or wait forever. So PowerSGD needs a single bucket.
"""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import torch
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.nn.parallel import DistributedDataParallel
from typing_extensions import override

from algorithms.base import Preflight
from algorithms.parts.compression.compressor import Uncompressed
from algorithms.parts.compression.power_sgd import PowerSGD
from algorithms.parts.compression.quantization import Half
from algorithms.parts.step.data_parallel import Average, DataParallel
from algorithms.parts.step.gradient import Block, Loss, backward
from algorithms.parts.step.unused import UnusedParameters
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.rules import Count
from harness.state.parameters import trainable

WHOLE_STEPS = 2  # uncompressed steps before PowerSGD begins; torch rebuilds its buckets after the first step


class _WithLoss(nn.Module):
    """The model and its loss as one module, so that a problem gets its own model from DDP and not a wrapper."""

    def __init__(self, model: nn.Module, loss_of: Loss) -> None:
        super().__init__()
        self.model, self.forward = model, loss_of


class _PowerSGDState:
    """Gives the state of torch's PowerSGD hook a `state_dict`; torch can only pickle it."""

    _NAMES = ("iter", "error_dict", "p_memory_dict", "q_memory_dict")

    def __init__(self, hook: Any) -> None:
        self._hook = hook

    def state_dict(self) -> dict[str, Any]:
        kind, key, *rest = self._hook.rng.get_state()
        return {"rng": (kind, key.tolist(), *rest)} | {name: getattr(self._hook, name) for name in self._NAMES}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self._hook.rng.set_state(state["rng"])
        for name in self._NAMES:
            setattr(self._hook, name, state[name])


@dataclass(frozen=True)
class DDP(DataParallel):
    """Average the gradients of all workers at every step, in buckets that are all-reduced during the backward pass.

    Args:
        bucket_bytes: the size at which a bucket is full. A layer is never split.
    """

    tracks_state: ClassVar[bool] = True

    bucket_bytes: Count

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        answer, compression = super().preflight(problem, num_workers, epochs), self.compression
        rule = "must be none, half or power_sgd with algorithm=ddp; algorithm=all_reduce takes any"
        hooked = isinstance(compression, Uncompressed | Half | PowerSGD)
        require(hooked, "algorithm/compression", rule, type(compression).__name__)
        if isinstance(compression, Half):
            precision, feeds_back = compression.precision, compression.error_feedback
            rule = "must be float16 with algorithm=ddp, as torch's hook for bfloat16 needs NCCL"
            require(precision == "float16", "algorithm.compression.precision", rule, precision)
            rule = "must be false with algorithm=ddp and half, as torch's float16 hook has no error feedback"
            require(not feeds_back, "algorithm.compression.error_feedback", rule, feeds_back)
        if not isinstance(compression, PowerSGD):
            return answer
        model = problem.build_model(torch.device("cpu"), seed=0)
        size = sum(parameter.nbytes for parameter in trainable(model).values())
        rule = f"must be at least {size}, the bytes of the model, with algorithm/compression=power_sgd"
        require(self.bucket_bytes >= size, "algorithm.bucket_bytes", rule, self.bucket_bytes)
        whole = f"the first {WHOLE_STEPS} steps send uncompressed gradients, as torch's PowerSGD begins after them"
        late = f"algorithm/compression=power_sgd with algorithm=ddp: {whole}"
        return replace(answer, notes=[*answer.notes, *[late] * (num_workers > 1)])

    @override
    def averaged(
        self,
        model: nn.Module,
        gradient: torch.Tensor,
        worker: Worker,
        problem: Problem,
        first_forward: Block = nullcontext,
    ) -> Average:
        parallel, hook = self._wrapped(_WithLoss(model, self.loss_of(problem, model)), worker)
        parameters = trainable(model)
        unused = UnusedParameters(model)
        unused_in_last_pass = UnusedParameters(model) if self.accumulate > 1 else unused

        @contextmanager
        def accumulating() -> Iterator[None]:
            with parallel.no_sync():  # only the last micro-batch sends gradients
                yield
            unused_in_last_pass.reset()

        def average(batch: Samples) -> list[str]:
            for each in {unused, unused_in_last_pass}:
                each.reset()
            backward(parallel, batch, self.micro_batches_of(problem, batch), accumulating, first_forward)
            awaited = [parameters[name] for name in unused_in_last_pass.names()]
            if not awaited:
                return []
            # DDP sends a bucket once all its parameters have got a gradient. `find_unused_parameters` would cost every
            # model a search of the graph and one more all-reduce, so those that are missing get a gradient of -0.0.
            marked = unused.mark()
            torch.autograd.backward(awaited, [torch.full_like(parameter, -0.0) for parameter in awaited])
            return marked

        if worker.state.is_resumed:  # DDP rebuilds its buckets after its first step, which changes the order of sums
            average(torch.arange(self.batch_size, dtype=torch.int32, device=worker.device) % problem.num_samples)
            gradient.zero_()
        if hook is not None:
            worker.state.track(power_sgd=_PowerSGDState(hook))
        return average

    def _wrapped(self, model: nn.Module, worker: Worker) -> tuple[DistributedDataParallel, Any]:
        """Return the model in torch's wrapper, whose backward passes average gradients."""
        for module in model.modules():
            if isinstance(module, nn.Embedding | nn.EmbeddingBag):
                module.sparse = False  # the flat gradient is dense
        saves_buffers = not model.state_dict(keep_vars=True).keys().isdisjoint(dict(model.named_buffers()))
        parallel = DistributedDataParallel(
            model, bucket_cap_mb=self.bucket_bytes / 2**20, init_sync=False, forward_sync_buffers=saves_buffers
        )
        compression, state = self.compression, None
        if isinstance(compression, Half):
            parallel.register_comm_hook(None, default_hooks.fp16_compress_hook)
        elif isinstance(compression, PowerSGD):
            state = powerSGD_hook.PowerSGDState(
                None,
                compression.matrix_rank,
                WHOLE_STEPS,
                min_compression_rate=1,
                use_error_feedback=compression.error_feedback,
                warm_start=compression.warm_start,
                random_seed=worker.seed,
            )
            parallel.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
        return parallel, state
