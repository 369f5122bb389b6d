"""Streaming DiLoCo: DiLoCo whose fragments are synchronized in turn (Douillard et al., arXiv:2501.18512, Algorithm 2).

The model is cut into P fragments. Each has outer weights x and an outer optimizer of its own, and is due every H steps:
fragment p = 0, 1, ... at the steps (p + 1) H / P mod H, rounded down. After each inner step, on a replica's weights w:

    tau steps before a fragment is due:  begin to average its pseudogradient x - w over the replicas
    when it is due:                      wait for the average;  x <- step of the outer optimizer along it
                                         w <- alpha w + (1 - alpha) x

So a link carries 1 / P of the model at a time, and training goes on meanwhile. With P = 1, tau = 0 and alpha = 0 this
is `diloco`. A fragment that is due within the first tau steps skips that round.

With two fragments, a delay and mixing, it gave the weights of `torchft.local_sgd.DiLoCo` 0.2.0.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import ClassVar, Literal, override

import torch

from algorithms.parts.replica.weights import ReplicaWeights
from harness.problems.outline import whole_layout
from harness.rules import BelowOne
from harness.state.stateful import Stateful
from twinclock import (
    Axis,
    Compression,
    Count,
    FlatOptimizer,
    Natural,
    Optimizer,
    OuterAlgorithm,
    Positive,
    Preflight,
    Problem,
    Replica,
    Schedule,
    Worker,
    require,
)

_BLOCK = re.compile(r"(?:[^.]+\.)*?\d+(?=\.)")  # a name up to its first number, as in "model.layers.7.mlp.weight"


@dataclass(frozen=True)
class StreamingDiLoCo(OuterAlgorithm):
    """Synchronize one fragment of the model after the other, concurrently with the inner steps.

    Args:
        period: H, the number of steps between two synchronizations of a fragment.
        fragments: the number of fragments, P.
        strided: whether a fragment takes every P-th block of the model instead of consecutive blocks.
        delay: tau, the number of steps during which an average is in flight.
        mixing: the fraction of its own weights that a replica keeps, alpha.
        evaluate: which model is evaluated: the outer weights, or the mean of the replicas.
        compression: how pseudogradients are compressed.
        optimizer: updates the model of each replica.
        schedule: the learning rate schedule of the inner steps.
        outer: the optimizer that updates x with the average pseudogradient.
        outer_learning_rate: the learning rate of `outer`.
    """

    synchronous: ClassVar[bool] = True
    is_sgd: ClassVar[bool] = False
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    period: Count
    fragments: Count
    strided: bool
    delay: Natural
    mixing: BelowOne
    evaluate: Literal["outer", "mean"]
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule
    outer: Optimizer
    outer_learning_rate: Positive

    def __post_init__(self) -> None:
        super().__post_init__()
        reason = "so that an average arrives before the next one begins"
        rule = f"must be less than algorithm.period={self.period}, {reason}"
        require(self.delay < self.period, "algorithm.delay", rule, self.delay)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem)
        done = {"steps": 0}
        names = fragments_of([slot.name for slot in replica.whole_layout], self.fragments, self.strided)
        fragments = [_Fragment(self, replica, replica.weights.select(group), worker) for group in names]
        worker.state.track(done=done, **{f"fragment{number}": fragment for number, fragment in enumerate(fragments)})
        evaluated = partial(_join_outer_weights, fragments, replica.weights) if self.evaluate == "outer" else None
        for _ in worker.state.intervals():
            for batch in replica.batches():
                replica.train(batch)
                done["steps"] += 1
                for number, fragment in enumerate(fragments, start=1):
                    since_due = done["steps"] - number * self.period // len(fragments)  # a multiple of H when it is due
                    if (since_due + self.delay) % self.period == 0:
                        fragment.begin_average()
                    if since_due % self.period == 0 and fragment.has_begun:
                        fragment.take_outer_step()
                replica.observe(batch, evaluated)
            for fragment in fragments:
                fragment.wait_for_average()  # nothing may be in flight at a checkpoint, or at the end

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        notes = []
        names = [slot.name for slot in whole_layout(problem)]
        count = len(fragments_of(names, self.fragments, strided=True))
        if count < self.fragments:
            notes.append(f"algorithm.fragments={self.fragments}: the model has only {count} blocks, each a fragment")
        steps = self.steps_of_replica(problem, num_workers, epochs)
        if steps < self.period and not problem.is_fake:
            late = f"budget.epochs={epochs:g} ends after {steps} steps, before the last fragment is synchronized"
            late += ", whose outer weights stay the initial ones" if self.evaluate == "outer" else ""
            notes.append(f"algorithm.period={self.period}: {late}")
        axes = [Axis(self.num_replicas(num_workers), alike=True)]
        queues = self.delay >= self.period // count  # overlapping averages need one period to reach a steady state
        startup_steps = 1 + self.period if queues else 1
        parts = {"fragments": count}
        first_average = self.period  # of the last fragment
        return Preflight(
            axes, notes=notes, period=self.period, startup_steps=startup_steps, parts=parts, first_average=first_average
        )


class _Fragment(Stateful):
    """A worker's shard of one fragment, with its outer weights x."""

    stateful = ("common", "has_begun", "_pseudogradient", "_outer", "_averaging")

    def __init__(self, algorithm: StreamingDiLoCo, replica: Replica, weights: ReplicaWeights, worker: Worker) -> None:
        self.weights = weights
        self.common = weights.read()  # x
        self.has_begun = False  # whether any average has begun; until then the fragment skips its outer step
        self._alpha = algorithm.mixing
        self._pseudogradient = torch.zeros_like(self.common)
        learning_rate = algorithm.outer_learning_rate
        self._outer = FlatOptimizer(algorithm.outer, self.common, self._pseudogradient, learning_rate, weights.layout)
        self._averaging = algorithm.compression.averaging_of(weights.shapes, worker, replica.group)
        self._finish: Callable[[], None] | None = None  # waits for the average in flight, if there is one

    def begin_average(self) -> None:
        torch.sub(self.common, self.weights.read(), out=self._pseudogradient)
        self._finish = self._averaging.begin(self._pseudogradient)
        self.has_begun = True

    def wait_for_average(self) -> None:
        if self._finish is not None:
            self._finish()
        self._finish = None

    def take_outer_step(self) -> None:
        self.wait_for_average()
        self._outer.step()
        mixed = self.common.lerp(self.weights.read(), self._alpha) if self._alpha else self.common
        self.weights.write(mixed)  # w <- alpha w + (1 - alpha) x


def _join_outer_weights(fragments: list[_Fragment], weights: ReplicaWeights) -> torch.Tensor:
    """Return the outer weights of all fragments, in the layout of `weights`."""
    by_name: dict[str, torch.Tensor] = {}
    for fragment in fragments:
        by_name |= {slot.name: fragment.common[slot.start : slot.stop] for slot in fragment.weights.layout}
    if not by_name:
        return weights.read()
    return torch.cat([by_name[slot.name] for slot in weights.layout])


def fragments_of(names: Sequence[str], count: int, strided: bool) -> list[list[str]]:
    """Return the parameters of each fragment. There are fewer than `count` if the model has fewer blocks.

    A block is an element of a list of modules, or a module outside of such lists.

    Args:
        names: the names of all parameters, in the model's order.
        strided: whether a fragment takes every `count`-th block instead of consecutive blocks.

    >>> names = ["embedding.weight", "layers.0.a.weight", "layers.0.b.weight", "layers.1.a.weight", "head.weight"]
    >>> fragments_of(names, 2, strided=True)
    [['embedding.weight', 'layers.1.a.weight'], ['layers.0.a.weight', 'layers.0.b.weight', 'head.weight']]
    >>> fragments_of(names, 2, strided=False)
    [['embedding.weight', 'layers.0.a.weight', 'layers.0.b.weight'], ['layers.1.a.weight', 'head.weight']]
    """
    blocks = [list(block) for _, block in groupby(names, _find_block_name)]
    fragments: list[list[str]] = [[] for _ in blocks[:count]]
    for number, block in enumerate(blocks):
        index = number % len(fragments) if strided else number * len(fragments) // len(blocks)
        fragments[index] += block
    return fragments


def _find_block_name(name: str) -> str:
    if match := _BLOCK.match(name):
        return match[0]
    return name.rpartition(".")[0] or name
