"""Cheap estimates of time and memory. They decide which layouts are simulated, in which order, and are never printed.

Both are deliberately low, since a needless simulation is better than a missed layout. Each simulation corrects the
estimates of similar layouts.
"""

from collections.abc import Hashable
from functools import cache

from harness.commands.plan.layouts import Layout
from harness.commands.plan.model import Model
from harness.commands.plan.question import Question
from harness.commands.plan.simulation import Prediction

_TRUST = 0.95  # factor of the estimated activation memory until a similar layout has been simulated


class Estimates:
    """The estimates for one model."""

    def __init__(self, model: Model) -> None:
        self._model, self._shares = model, cache(model.shares)
        self._slower: dict[Hashable, float] = {}  # the least ratio of simulated to estimated time
        self._fuller: dict[Hashable, float] = {}  # the same for the memory of activations

    def learn(self, question: Question, found: Prediction) -> None:
        """Correct the estimates by a simulation."""
        layout = found.layout
        ratio = found.step_s / self._step_s(question, layout)
        for key in (None, _mesh(layout), (_mesh(layout), layout.stages)):
            self._slower[key] = min(ratio, self._slower.get(key, ratio))
        ratio = (found.memory_bytes - self._state_bytes(layout)) / max(self._activation_bytes(layout), 1.0)
        key = _mesh(layout), layout.stages, layout.checkpointing
        self._fuller[key] = min(ratio, self._fuller.get(key, ratio))

    def step_s(self, question: Question, layout: Layout) -> float:
        """Return the estimated seconds of a step."""
        keys = (_mesh(layout), layout.stages), _mesh(layout), None
        return self._step_s(question, layout) * next((self._slower[key] for key in keys if key in self._slower), 1.0)

    def memory_bytes(self, layout: Layout) -> float:
        """Return the estimated peak of the fullest GPU."""
        ratio = self._fuller.get((_mesh(layout), layout.stages, layout.checkpointing), _TRUST)
        return self._state_bytes(layout) + ratio * self._activation_bytes(layout)

    def _held(self, layout: Layout) -> tuple[float, float]:
        """Return the trainable and the frozen parameters of a rank, before they are sharded along data."""
        share = self._shares(_pipeline(layout))[1] / layout.tensor
        return self._model.sizes[0] * share, self._model.sizes[1] * share

    def _state_bytes(self, layout: Layout) -> float:
        (trainable, frozen), each = self._held(layout), self._model.bytes_each
        whole, sharded = each["weights"] + each["gradients"], each["optimizer"] / layout.data
        if layout.sharding == "none":
            sharded = each["optimizer"]
        elif layout.sharding == "full" and layout.pipeline == 1:  # a pipeline keeps its stage gathered
            whole = each["gradients"] / layout.data
        shards_frozen = (
            layout.sharding == "full" and layout.pipeline == 1 and self._model.question.algorithm.shard_frozen
        )
        return trainable * (whole + sharded) + frozen * each["weights"] / (layout.data if shards_frozen else 1)

    def _activation_bytes(self, layout: Layout) -> float:
        whole, pipeline = self._model.activation_bytes(layout.checkpointing), layout.pipeline
        if pipeline == 1:
            return layout.micro_batch * whole / layout.tensor
        flops, _, boundary, logits = self._model.chain
        head = min(3 * logits, max(whole - len(flops) * boundary, 0.0))  # the logits, and their float32 copy
        in_flight = pipeline if layout.stages == 1 else pipeline + (pipeline - 1) / layout.stages
        stage = (whole - head) / pipeline
        return layout.micro_batch * max(stage * min(in_flight, layout.micro_batches), head) / layout.tensor

    def _step_s(self, question: Question, layout: Layout) -> float:
        model, share = self._model, self._shares(_pipeline(layout))[0]
        sample_s, fixed_s = model.pass_s(layout.checkpointing)
        computing_s = layout.micro_batch * sample_s / layout.tensor + fixed_s / layout.tensor
        flops, _, boundary, _ = model.chain
        sums = (6 if layout.checkpointing is True else 4) * len(flops)  # tensor-parallel all-reduces of a pass
        summing_s = 2 * sums * layout.micro_batch * boundary * _byte_s(question, layout.tensor, 1)
        pass_s = share * max(computing_s + 0.8 * summing_s, model.host_s(layout.checkpointing))
        pass_s = max(pass_s, _sending_s(question, layout, layout.micro_batch * boundary / layout.tensor))
        trainable, each = self._held(layout)[0], model.bytes_each
        byte_s = _byte_s(question, layout.data, layout.tensor)
        data_s = trainable * (each["weights"] + each["gradients"]) * byte_s
        if layout.sharding == "full" and layout.pipeline == 1:  # it gathers twice and reduces once in every pass
            moving_s, data_s = data_s + trainable * each["weights"] * byte_s, 0.0
            pass_s = max(pass_s + getattr(question.hardware.protocol, "device_share", 0.0) * moving_s, moving_s)
        elif layout.sharding == "none":
            data_s = 2 * trainable * each["gradients"] * byte_s
        update_s = model.optimizer_s * trainable / model.sizes[0] / (1 if layout.sharding == "none" else layout.data)
        return (layout.micro_batches + (layout.pipeline - 1) / layout.stages) * pass_s + data_s + update_s + 1e-9


def _mesh(layout: Layout) -> Hashable:
    return layout.data, layout.tensor, layout.pipeline, layout.sharding


def _pipeline(layout: Layout) -> Layout:
    return Layout(1, 1, layout.pipeline, 1, 1, "none", False, layout.stages)


def _sending_s(question: Question, layout: Layout, size_bytes: float) -> float:
    """Return the seconds in which a pipeline's slowest link carries a micro-batch's activations of this size."""
    if (ranks := layout.pipeline) == 1:
        return 0.0
    messages = 2 * layout.stages - 1 if ranks == 2 else layout.stages  # of two ranks, gradients take the same link
    return messages * size_bytes * _byte_s(question, ranks, layout.data * layout.tensor) * ranks / (ranks - 1)


def _byte_s(question: Question, size: int, stride: int) -> float:
    """Return the seconds for each byte that a group gathers or scatters, whose ranks lie `stride` apart."""
    network = question.hardware.network
    outside = getattr(network, "bandwidth_bytes_per_s", float("inf"))
    inside, per_host = (
        getattr(network, "inside_bandwidth_bytes_per_s", outside),
        getattr(network, "devices_per_host", 1),
    )
    rate = inside if size * stride <= per_host else min(inside, outside * max(1, per_host // stride))
    return (size - 1) / size / rate
