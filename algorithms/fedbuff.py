"""FedBuff: asynchronous federated learning with a buffer (Nguyen et al., AISTATS 2022, Algorithm 1).

    worker:  loop: receive x and a client k;  y_k <- local training from x (`federation/clients.py`);  send x - y_k
    server:  loop: receive the next change, from any worker;  buffer += change / (1 + tau)^a
                   after K changes:  x <- server's step along buffer / K;  empty the buffer
                   send that worker x and a random client, which is available and not being trained

tau is the staleness of the change: the server's steps since its client was sent x. In the paper a = 1/2 (section 5).
The paper's concurrency is the number of workers, each of which trains one client at a time. All changes have the same
weight, however many samples they come from. When the budget ends, clients train on until the last buffer is full, since
fewer changes would get the weight of K. If no client is available for a worker, the server looks again when the next
change arrives or, if no client is training, when one becomes available.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, override

import numpy as np
import torch
from torch import nn

from algorithms.flat import flat_parameters
from algorithms.parts.federation.availability import find_contained
from algorithms.parts.federation.clients import Clients, ClientTrainer, WithClients
from algorithms.parts.federation.tasks import GOODBYE, ClientTask, make_message
from algorithms.parts.replica.buffers import SentBuffers
from algorithms.parts.sums import round_into_, upcast_for_sum
from harness.core.declarations.preflight import Rounds
from harness.state.parameters import layout_of
from harness.state.stateful import Stateful
from twinclock import Correspondence, Count, FlatOptimizer, NonNegative, Preflight, Problem, Suggestion, Worker, require

_SAMPLING = 3_628_273  # a salt that separates this random stream from others with the same seed


@dataclass(frozen=True)
class FedBuff(WithClients):
    """The server takes a step for every K client updates, however stale they are.

    Args:
        buffer_size: K, the number of client updates per step of the server.
        staleness_exponent: a in the weight 1 / (1 + staleness)^a; 0 gives all client updates the same weight.
    """

    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    buffer_size: Count
    staleness_exponent: NonNegative

    @property
    @override
    def clients_per_update(self) -> int:
        return self.buffer_size

    @override
    def suggest_defaults(self, problem: Problem) -> list[Suggestion]:
        return [Suggestion("algorithm.compression.error_feedback", False, "a client keeps no state between its rounds")]

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        super().preflight(problem, num_workers, epochs)
        rule = "must be false with algorithm=fedbuff: a client keeps no state between its rounds"
        remembers = self.compression.remembers
        require(not remembers, "algorithm.compression.error_feedback", rule, remembers)
        rounds = Rounds(self.mean_work(problem), self.buffer_size)
        changes = round(epochs * problem.num_samples / rounds.report_samples)
        if changes >= self.buffer_size:
            return Preflight(period=num_workers, rounds=rounds)
        excess = f"algorithm.buffer_size={self.buffer_size} exceeds the run's roughly {changes} client updates"
        note = f"{excess}: the server takes one step, for which the run exceeds budget.epochs={epochs:g}"
        return Preflight(notes=[note], period=num_workers, rounds=rounds)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        trainer = ClientTrainer(self, worker, problem, Clients(self, worker, problem))
        template = trainer.weights.clone()  # has the shape and dtype of the model x that the server sends
        trainer.serve_tasks(template, lambda common, task: trainer.train(common, task)[0])  # answers with x - y_k

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        module = problem.build_model(worker.device, worker.seed)
        server = FedBuffServer(self, worker, flat_parameters(module), Clients(self, worker, problem), module)
        worker.state.track(server=server)
        for _ in worker.state.intervals():
            server.run()


class FedBuffServer(Stateful):
    """The FedBuff server, which holds the model and the buffer, and assigns clients to workers.

    Args:
        weights: the initial weights, shape (parameters,).
        module: the model, for its buffers and the shapes of its parameters.
    """

    stateful = ("_weights", "_buffer", "_buffered", "_model_buffers", "_flat_optimizer", "_left", "_number", "_version")

    def __init__(
        self,
        algorithm: FedBuff,
        worker: Worker,
        weights: torch.Tensor,
        clients: Clients,
        module: nn.Module | None = None,
    ) -> None:
        self._algorithm = algorithm
        self._worker = worker
        self._weights = weights
        self._clients = clients
        self._mean = torch.zeros_like(weights)  # buffer / K, which the optimizer takes as its gradient
        self._buffer = upcast_for_sum(self._mean)  # the weighted sum of the changes since the last step
        self._buffered = 0  # the number of changes in that sum
        self._model_buffers = SentBuffers(nn.Module() if module is None else module)  # torch's, such as BatchNorm's
        layout = None if module is None else layout_of(module)
        learning_rate = algorithm.server_learning_rate
        self._flat_optimizer = FlatOptimizer(algorithm.server, weights, self._mean, learning_rate, layout)
        change_bytes = algorithm.compressor.num_bytes(weights) + self._model_buffers.nbytes
        change = torch.empty(change_bytes, dtype=torch.uint8, device=weights.device)
        self._workers = Correspondence(worker, change)
        self._left = worker.sampler.budget  # the budget less the samples that were handed out; it ends at or below 0
        self._number = 0  # the number of tasks that were handed out
        self._version = 0  # the number of steps that the server has taken
        # each busy rank's task, and the version of the model that it was sent
        self._training: dict[int, tuple[ClientTask, int]] = {}

    @override
    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "budget": self._worker.sampler.budget}

    @override
    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        super().load_state_dict(state)
        saved_budget = state.get("budget", self._worker.sampler.budget)
        self._left += self._worker.sampler.budget - saved_budget  # the resumed run may have another budget

    def run(self) -> None:
        """Serve until all workers have been told to stop."""
        waiting = list(range(self._worker.num_workers))
        while waiting or self._training:
            waiting = [rank for rank in waiting if not self._assign_client(rank)]  # serves each rank, if it can
            if self._training:
                dead = self._workers.wait_for_death()  # None, unless a worker dies before the next change arrives
                if dead is not None:
                    lost_task, _ = self._training.pop(dead)
                    self._left += lost_task.samples  # another client is trained in its place
                    continue
                source, change = self._workers.receive()
                task, version = self._training.pop(source)
                self._add_change(change, task, version)
                waiting.append(source)
            elif waiting:  # no client is training and none is available, so wait until one is
                assert self._clients.timetable is not None  # without a timetable, clients are always available
                self._clients.timetable.wait(self._worker, self._clients.owners)
        self._workers.close()

    def _assign_client(self, rank: int) -> bool:
        """Send a worker a client and the model, or tell it to stop. Return False if it has to wait."""
        # Count the clients in training as if their changes had arrived.
        full_buffers, in_open_buffer = divmod(self._buffered + len(self._training), self._algorithm.buffer_size)
        handed_out = self._worker.sampler.budget - self._left
        samples_left = self._worker.program.count_samples_left(handed_out, rounds=self._version + full_buffers)
        is_finished = samples_left == 0 and in_open_buffer == 0  # an open buffer is filled even beyond the budget
        if is_finished or self._worker.state.is_due():  # workers also stop when a checkpoint is due
            if any(map(self._workers.may_die, self._training)):  # this worker may have to replace a dead one
                return False
            self._workers.send(rank, make_message(self._model_buffers.attach(self._weights), GOODBYE))
            return True
        clients = self._find_free_clients()
        if not len(clients):
            return False
        random = np.random.default_rng([self._worker.seed, _SAMPLING, self._number])
        client = int(random.choice(clients))
        task = ClientTask(self._number, client, self._clients.work(client), samples_left)
        self._left -= task.samples
        self._number += 1
        self._training[rank] = task, self._version
        self._workers.send(rank, make_message(self._model_buffers.attach(self._weights), task))
        self._workers.expect(rank)
        return True

    def _find_free_clients(self) -> np.ndarray:
        """Return the clients that are available and not being trained."""
        busy = [task.client for task, _ in self._training.values()]
        clients = self._clients.owners  # the clients that have samples
        timetable = self._clients.timetable
        clients = clients[~find_contained(clients, busy)]
        return clients if timetable is None else timetable.among(clients, self._worker.timing.read_clock())

    def _add_change(self, payload: torch.Tensor, task: ClientTask, version: int) -> None:
        """Add a received change to the buffer, and take a step if the buffer is full."""
        staleness = self._version - version
        self._worker.measure("async/staleness", staleness)
        payload = self._model_buffers.blend(payload, 1 / (self._buffered + 1))  # averages and strips these buffers
        change = self._algorithm.compressor.decode(payload, self._weights)
        self._buffer.add_(change, alpha=(1 + staleness) ** -self._algorithm.staleness_exponent)
        self._buffered += 1
        takes_step = self._buffered == self._algorithm.buffer_size
        if takes_step:
            self._buffer /= self._buffered
            round_into_(self._mean, self._buffer)
            self._flat_optimizer.step()
            self._model_buffers.commit()
            self._buffer.zero_()
            self._buffered = 0
            self._version += 1
        self._worker.observe(self._weights, task.samples, updates=int(takes_step))
