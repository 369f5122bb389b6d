"""A stage whose weights change while batches are in flight, and its messages (`pipedream.py`).

Each batch keeps a copy of the weights of its forward pass, for use in its backward pass. The stage receives the inputs
of a batch while it works on the previous batch. It begins to receive a gradient only when it has to wait for it.

Torch's schedules cannot serve here, since none of them changes weights while batches are in flight.
"""

from collections import deque
from contextlib import nullcontext
from dataclasses import dataclass

import torch
from torch import nn

from algorithms.flat import flatten_
from algorithms.parts.pipeline.held_stages import HeldStages
from algorithms.parts.pipeline.neighbors import Neighbors, StageMessage
from algorithms.parts.pipeline.stage_shapes import cast_outputs
from algorithms.parts.split_models.shared_batches import BatchReader
from algorithms.parts.step.gradient import Block
from harness.core.worker import Worker
from harness.inspection.losses.reductions import Reductions
from harness.problems.batch import Samples
from harness.problems.layered import Layered
from harness.state.parameters import trainable
from harness.state.watched_parameters import watched_parameters


class Stashed:
    """A copy of a stage's trainable weights, for the passes of one batch. Buffers and frozen weights are shared.

    Args:
        gradient: the gradient of the stage. All copies add to it, since only one backward pass runs at a time.
    """

    def __init__(self, stage: nn.Module, gradient: torch.Tensor) -> None:
        self._watched = watched_parameters()  # detects a model's writes to its own parameters
        copies = {parameter: nn.Parameter(parameter.detach()) for parameter in trainable(stage).values()}
        self.weights, _ = flatten_(nn.ParameterList(copies.values()), gradient=gradient, guard=False)
        for original, copy in copies.items():
            if original.grad is not None:
                copy.grad = original.grad  # unused parameters are found by this very tensor's version counter
        self._stage = stage
        self._slots: list[tuple[dict, str, nn.Parameter, nn.Parameter]] = []  # (table, key, original, copy)
        for module in stage.modules():
            for key, parameter in module._parameters.items():
                if parameter in copies:
                    self._slots.append((module._parameters, key, parameter, copies[parameter]))

    def stage(self, inputs: torch.Tensor) -> torch.Tensor:
        """Return the stage's outputs with these weights. `torch.func.functional_call` does that with more overhead."""
        for table, key, _, copy in self._slots:  # swap the copies in
            table[key] = copy
        if self._watched is not None:
            self._watched.add_copies()  # it must watch the copies too, and can find them only while they are swapped in
            self._watched = None  # once is enough
        outputs = self._stage(inputs)
        for table, key, original, _ in self._slots:
            table[key] = original
        return outputs


@dataclass
class StashedBatch:
    """A batch whose forward pass has run on this stage, and whose backward pass has not.

    Args:
        learning_rate: the learning rate for this batch's update.
        arrival: the message with the batch's inputs from the previous stage; None at the first stage.
    """

    samples: Samples
    learning_rate: float
    arrival: StageMessage | None
    version: int = 0  # the number of updates behind the weights that this batch uses
    stashed: Stashed | None = None
    outputs: torch.Tensor | None = None  # at the last stage, this is the loss
    answer: StageMessage | None = None  # the receive of the outputs' gradient, once it has started


class StashingStage:
    """A worker's stage of `pipedream`, which stashes the weights of each batch in flight.

    Each batch goes through `expect`, `forward` and `backward`. A stage's number is the rank of its worker.

    Args:
        held: the worker's part of the model, which is one stage.
        gradient: the gradient of the stage's weights. Backward passes add to it.
        autocasting: returns the context in which forward passes run.

    Attributes:
        depth: the number of batches that are in flight once the pipeline is full.
    """

    def __init__(
        self,
        problem: Layered,
        held: HeldStages,
        gradient: torch.Tensor,
        worker: Worker,
        autocasting: Block = nullcontext,
    ) -> None:
        self._autocasting = autocasting
        self._read = BatchReader(problem, worker, 0 if worker.num_workers > 1 else None)
        self._problem = problem
        self._held = held
        self._worker = worker
        self._is_first = worker.rank == 0
        self._is_last = worker.rank == worker.num_workers - 1
        self.depth = worker.num_workers - worker.rank
        self._free = deque(Stashed(held.stages[worker.rank], gradient) for _ in range(self.depth))  # copies not in use
        self._shapes: dict[int, list[torch.Tensor]] = {}  # keyed by batch size, since the last batch may be smaller
        self._in_flight: deque[StashedBatch] = deque()
        self._neighbors = Neighbors(worker.memory.on_gpu)
        self._sent: deque[StageMessage] = deque()  # the sends that have not been waited for
        self._arrival: StageMessage | None = None  # the receive of the next batch's inputs

    def expect(self, samples: Samples, learning_rate: float) -> StashedBatch:
        """Begin to receive the inputs of the next batch."""
        if len(samples) not in self._shapes:
            with self._worker.clock.paused():
                self._shapes[len(samples)] = self._held.shapes(len(samples))
        rank = self._worker.rank
        self._arrival = None if self._is_first else self._receive(len(samples), boundary=rank, source=rank - 1)
        return StashedBatch(samples, learning_rate, self._arrival)

    def await_next(self) -> None:
        """Wait for the inputs of the next batch, before the model is observed.

        Observing a model synchronizes the device. That would deadlock if the device still waited for inputs which
        depend on this host's later work.
        """
        if self._arrival is not None:
            self._arrival.wait()

    def forward(self, batch: StashedBatch, weights: torch.Tensor, steps: int) -> None:
        """Run a batch's forward pass with the newest weights.

        Args:
            weights: the newest weights, shape (parameters,).
            steps: the number of updates behind these weights.
        """
        stashed = batch.stashed = self._free.popleft()
        self._in_flight.append(batch)
        if not self._free:  # the pipeline is full, so the oldest batch's backward pass comes next
            self._expect_gradient(self._in_flight[0])
        stashed.weights.copy_(weights)
        batch.version = steps
        rank = self._worker.rank
        rows = self._read(batch.samples) if self._is_first or self._is_last else ()  # the inputs, and the targets
        shapes = self._shapes[len(batch.samples)]  # the input of each stage, and the last output
        inputs = rows[0] if batch.arrival is None else batch.arrival.wait().requires_grad_(shapes[rank].requires_grad)
        expecting = self._problem.expecting(self._held.stages[rank], rows[1]) if self._is_last else nullcontext()
        with self._autocasting(), expecting:
            outputs = stashed.stage(inputs)
            if self._is_last:
                # `Reductions` makes the mean loss of a batch without labels 0. A whole batch needs no other weighting.
                with Reductions().watching() if self._problem.loss_terms.counted else nullcontext():
                    batch.outputs = self._problem.objective(outputs, rows[1])
                return
        batch.outputs = cast_outputs(outputs, shapes[rank + 1])
        self._send(batch.outputs.detach(), rank + 1)

    def _expect_gradient(self, batch: StashedBatch) -> None:
        """Begin to receive the gradient of a batch's outputs: gloo sends it only to a stage that expects it."""
        next_stage = self._worker.rank + 1
        needed = self._shapes[len(batch.samples)][next_stage].requires_grad
        if needed and batch.answer is None and not self._is_last:
            batch.answer = self._receive(len(batch.samples), boundary=next_stage, source=next_stage)

    def backward(self, batch: StashedBatch) -> None:
        """Run the oldest batch's backward pass, with the weights of its forward pass."""
        assert batch.outputs is not None and batch.stashed is not None
        rank = self._worker.rank
        self._expect_gradient(self._in_flight.popleft())
        gradient = None if batch.answer is None else batch.answer.wait()
        if batch.outputs.requires_grad:
            batch.outputs.backward(gradient)
        if batch.arrival is not None and (inputs := batch.arrival.tensor).requires_grad:
            if inputs.grad is None:
                self._held.no_input_gradient(rank)
            self._send(torch.zeros_like(inputs) if inputs.grad is None else inputs.grad, rank - 1)
        self._free.append(batch.stashed)

    def close(self) -> None:
        """Wait until all messages have been sent."""
        while self._sent:
            self._sent.popleft().wait()

    def _receive(self, samples: int, boundary: int, source: int) -> StageMessage:
        """Begin to receive the input of stage number `boundary`, or the gradient of that input."""
        template = self._shapes[samples][boundary]
        tensor = torch.empty(template.shape, dtype=template.dtype, device=self._worker.device)
        return self._neighbors.receive(tensor, source)

    def _send(self, tensor: torch.Tensor, target: int) -> None:
        tensor = tensor.contiguous()
        self._sent.append(self._neighbors.send(tensor, target))
        while len(self._sent) > 2 * self._worker.num_workers:  # these messages have been sent by now: free their memory
            self._sent.popleft().wait()
