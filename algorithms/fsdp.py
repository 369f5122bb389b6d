"""Fully sharded data parallel SGD by torch's FSDP2 (Zhao et al., VLDB 2023; ZeRO-3 of Rajbhandari et al., SC 2020).

FSDP gives the result of `all_reduce`, but each worker keeps only a shard of the parameters, gradients and optimizer
state. A block is gathered before its forward pass and again before its backward pass. Its gradients are summed and
scattered to the workers that keep them (reduce-scatter). For a model of n bytes that S workers shard, each of them
sends in a step:

    n / S                                     in the all-gather of the forward pass
    n / S, if layers are resharded            in the all-gather of the backward pass, last layer included
    n                                         in the reduce-scatter
    n / S, with R > 1 groups that replicate   in the all-reduce among workers with the same shard (HSDP, section 3.2)

On the links of a ring these are n (S - 1) / S, the same, n (S - 1) / S and 2 n (R - 1) / (R S) bytes. With R = 1 the
sum is 1.5 times the 2 n (P - 1) / P of an all-reduce, or as much if layers are not resharded. gloo carries out a
reduce-scatter as an all-reduce, which raises these factors to 2 and 1.5.

Torch pads shards: a worker keeps and sends r / S rows, rounded up, of a tensor with r rows, and the last workers may
keep fewer rows or none. A single worker sends nothing. `parts/fsdp/blocks.py` chooses the blocks of a model.
`fsdp_plain` is the same without torch's FSDP.
"""

# mypy does not see that `optional` settings are keyword-only, so that required ones may follow them.
# mypy: disable-error-code="misc"

from dataclasses import dataclass, replace
from typing import Literal, override

from algorithms.base import Axis
from algorithms.parts.float8.settings import Float8Settings
from algorithms.parts.fsdp.checkpointing import check_checkpointing
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.parallelize.algorithm import ParallelizedAlgorithm
from algorithms.parts.parallelize.parallelize import parallelize
from algorithms.parts.parallelize.settings import Parallelism, SplitSettings
from algorithms.parts.replica.data_parallel import ReplicatedAlgorithm
from algorithms.parts.step.footprint import Footprint
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.rules import Natural, optional

Dtype = Literal["float32", "float64", "bfloat16", "float16"]


@dataclass(frozen=True)
class FSDPSettings(SplitSettings, Float8Settings):
    """How FSDP shards a model, as an algorithm or as an inner step.

    Args:
        reshard_after_forward: whether layers are freed after their forward pass, and gathered again for the backward.
        shard_size: for HSDP, the size of the groups of neighbouring ranks within which the model is sharded; the model
            is replicated across groups. 0 shards it over all workers.
        prefetch: the number of layers that are gathered ahead of the running layer. 0 keeps torch's default: one layer
            in the backward pass, and in the forward pass only the overlap that results from the host running ahead of
            its device.
        checkpointing: whether to use activation checkpointing, or the name of a selective policy
            (`parts/fsdp/selective.py`).
        param_dtype: the dtype of all-gathered parameters and of computation; None for the problem's.
        reduce_dtype: the dtype in which gradients are reduced; None for `param_dtype`.
        shard_frozen: whether frozen parameters are sharded too, and so gathered in every pass.
        checkpoint_early_stop: whether a recomputation stops once the backward pass has all that it needs.
    """

    reshard_after_forward: bool
    shard_size: Natural
    prefetch: Natural
    checkpointing: bool | str
    checkpoint_early_stop: bool = optional(True)
    param_dtype: Dtype | None
    reduce_dtype: Dtype | None
    shard_frozen: bool = optional(False)

    def __post_init__(self) -> None:
        super().__post_init__()
        check_checkpointing(self.checkpointing, f"{self.setting_names.prefix}.checkpointing")

    @override
    def describe_split(self, num_workers: int) -> Parallelism:
        names = self.setting_names
        size = self.shard_size if self.shard_size and num_workers > 1 else num_workers
        rule = f"must divide {names.num_workers}={num_workers}, or be 0 for all of them"
        require(num_workers % size == 0, f"{names.prefix}.shard_size", rule, size)
        axes = [Axis(num_workers // size, alike=True, name="replicate"), Axis(size, alike=True, name="shard")]
        return Parallelism(axes=axes, names=names, shard_data=True, **self.read_settings(FSDPSettings))


@dataclass(frozen=True)
class FSDP(FSDPSettings, ParallelizedAlgorithm, ReplicatedAlgorithm):
    """Data parallel training in which each worker keeps only a shard of the model.

    Args:
        linear_scaling: whether to multiply the learning rate by the number of workers.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
        min_block_parameters: smaller blocks are gathered together, once a step, as by torch's
            `size_based_auto_wrap_policy`.
    """

    optimizer: Optimizer
    schedule: Schedule
    min_block_parameters: Natural = optional(0)

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        return self.param_dtype is None and self.reduce_dtype is None and not self.float8

    @override
    def describe_split(self, num_workers: int) -> Parallelism:
        return replace(super().describe_split(num_workers), min_block_parameters=self.min_block_parameters)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        settings = self.describe_split(worker.num_workers)
        replica = parallelize(self, problem, worker, settings, footprint=Footprint(worker))
        replica.base_learning_rate = self.scaled_learning_rate(worker)
        for batch in replica.batches():
            replica.backward(batch)  # FSDP's hooks all-gather each block, and reduce-scatter its gradients
            replica.step()  # each worker updates its own shards
            replica.observe(batch)
