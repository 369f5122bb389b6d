"""Federated learning by rounds: a few of many clients train at a time, from one model (McMahan et al., AISTATS 2017).

    server, round t:  S <- a random subset of the available clients;  send x, and c, to each of S
    client k of S:    y_k <- local training from x (`federation/clients.py`), with drift c - c_k;  send x - y_k, and d_k
    server:           x <- server's step along the mean over S, by samples, of (x - y_k);  c <- c + sum over S of d_k

    FedAvg    mu = 0, c = 0, plain server steps of learning rate 1 (McMahan et al., Algorithm 1)
    FedSGD    FedAvg with one local epoch, and all samples of a client as its batch (McMahan et al., section 2)
    FedProx   mu > 0 (Li et al., MLSys 2020, Algorithm 2)
    FedAdam   Adam at the server (Reddi et al., ICLR 2021, Algorithm 2), and other optimizers likewise. Deviation: it is
              torch's, which corrects the bias of its moments, where theirs begin at 0 and tau^2; tau is epsilon
    SCAFFOLD  d_k = (x - y_k) / (K eta_l) - c after K steps, c_k <- c_k + d_k, c their mean over all clients, by samples
              (Karimireddy et al., ICML 2020, Algorithm 1, option II); the paper weights clients equally. Weight decay
              is a term of each client's loss, so c_k includes its gradient

On a simulated cluster each sampled client has a worker. Where workers are fewer, clients queue for them, the longest
first. Any worker can train any client, since a client's state (c_k, compression errors) follows it at no cost. The
server sums in the order of clients, so that the weights depend neither on the number of workers nor on which one was
first. The changes x - y_k are compressed. The corrections d_k are sent uncompressed, and are computed from a client's
exact change, not from its compressed message. A client that drops out is sent nothing. The round in which the budget
ends is finished, since a part of its clients would get the weight of all.

`algorithm/combining` replaces the mean of the changes by another rule, as a strategy's `aggregate_fit` does in Flower.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, override

import numpy as np
import torch

from algorithms.flat import flat_parameters
from algorithms.parts.combining.combiner import Combiner
from algorithms.parts.compression.bits import join_bytes, split_bytes
from algorithms.parts.federation.client_states import ClientStates
from algorithms.parts.federation.clients import Clients, ClientTrainer, WithClients
from algorithms.parts.federation.tasks import ClientTask, assign_tasks, collect_answers, dismiss_workers
from algorithms.parts.optimizers.built_in import Optimizer, PlainSGD
from algorithms.parts.replica.buffers import SentBuffers
from algorithms.parts.sums import round_into_, upcast_for_sum
from harness.core.declarations.preflight import Rounds
from harness.rules import BelowOne
from harness.state.parameters import layout_of
from harness.state.stateful import Stateful
from twinclock import Combining, FlatOptimizer, Fraction, Mean, Preflight, Problem, Worker, optional, require

_SAMPLING = 4_230_119  # a salt that separates this random stream from others with the same seed


@dataclass(frozen=True)
class Federated(WithClients):
    """Rounds of local training by a sample of the clients.

    Args:
        participation: the fraction of the clients that is sampled in a round; at least one client is.
        dropout: the probability that a sampled client drops out. At least one client always takes part.
        control_variates: whether clients correct their drift, as in SCAFFOLD. They must then use plain SGD.
        queue_clients: whether a simulated cluster keeps fewer workers than sampled clients, as a real machine does.
        combining: the rule that makes one update of the changes of a round's clients.
    """

    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    by_rounds: ClassVar[bool] = True

    participation: Fraction
    dropout: BelowOne
    control_variates: bool
    queue_clients: bool = optional(False)
    combining: Combining = optional(Mean())

    @property
    def sampled(self) -> int:
        """The number of clients that are sampled in a round, if enough are available."""
        return max(1, round(self.participation * self.num_clients))

    @property
    @override
    def wanted_workers(self) -> int | None:
        return None if self.queue_clients else self.sampled

    @property
    @override
    def clients_per_update(self) -> int:
        return self.sampled

    def sample(self, available: np.ndarray, number: int, seed: int) -> list[int]:
        """Return the clients that take part in a round, at least one.

        Args:
            available: the clients that are available, at least one, in order.
            number: the index of the round.
        """
        random = np.random.default_rng([seed, _SAMPLING, number])
        clients = random.choice(available, min(len(available), self.sampled), replace=False)
        stay = random.random(len(clients)) >= self.dropout
        if not stay.any():
            stay[0] = True
        return sorted(clients[stay].tolist())

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        super().preflight(problem, num_workers, epochs)
        rule = "must be false unless algorithm/optimizer=sgd has no momentum and its groups set only weight_decay"
        is_exact = _steps_along_gradient(self.optimizer)
        require(is_exact or not self.control_variates, "algorithm.control_variates", rule, True)
        rule = "must be false unless algorithm/combining=mean, since the control variate is a mean over all clients"
        require(self.combining.is_mean or not self.control_variates, "algorithm.control_variates", rule, True)
        notes = self.combining.check(self.sampled) if self.sampled > 1 else []
        staying = self.sampled * (1 - self.dropout)  # the mean number of a round's clients that do not drop out
        training = min(self.sampled, self.count_owners(problem)) * (1 - self.dropout)  # only clients with samples train
        rounds = Rounds(report_samples=max(1.0, training) * self.mean_work(problem))  # the mean samples of a round
        if staying >= 0.99:  # at least one client, up to rounding
            return Preflight(notes=notes, period=1, rounds=rounds)
        note = f"algorithm.dropout={self.dropout:g} leaves {staying:.2g} of {self.sampled} sampled clients on average"
        return Preflight(notes=[*notes, f"{note}: each round keeps at least one client"], period=1, rounds=rounds)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        trainer = ClientTrainer(self, worker, problem, Clients(self, worker, problem))
        controls = ClientStates(worker, "control variate", self.num_clients if self.control_variates else 0)

        def train_client(sent: torch.Tensor, task: ClientTask) -> torch.Tensor:
            if not self.control_variates:
                change, _ = trainer.train(sent, task)
                return change
            common, control = sent.chunk(2)  # x and c
            client_control = controls.get(task.client)  # c_k; None until the client has taken part
            if client_control is None:
                client_control = torch.zeros_like(control)
            change, rate_sum = trainer.train(common, task, drift=control - client_control)  # rate_sum is K eta_l
            # with a learning rate of 0 a client has not moved, so its gradient cannot be estimated
            correction = (common - trainer.weights) / rate_sum - control if rate_sum else torch.zeros_like(control)
            controls.put(task.client, client_control + correction)
            return join_bytes(change, correction)

        worker.state.track(controls=controls)
        num_vectors = 2 if self.control_variates else 1  # the server sends x, and with SCAFFOLD also c
        trainer.serve_tasks(like=trainer.weights.repeat(num_vectors), play=train_client)

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        server = FederationServer(self, worker, problem)
        done = {"rounds": 0, "samples": 0}
        worker.state.track(server=server, done=done)
        for _ in worker.state.intervals():
            while True:
                left = worker.program.count_samples_left(done["samples"], done["rounds"])
                if not left or worker.state.is_due():  # the budget is spent, or a checkpoint is due
                    break
                tasks = server.create_tasks(done["rounds"], left)
                server.run_round(tasks)
                done["rounds"] += 1
                done["samples"] += sum(task.samples for task in tasks)
            dismiss_workers(worker, server.message())


def _steps_along_gradient(optimizer: Optimizer) -> bool:
    """Return whether a step is the learning rate times the gradient of the loss and of a weight decay.

    Only then does a client's change, divided by the sum of its learning rates, give its mean gradient.
    """
    if not (isinstance(optimizer, PlainSGD) and optimizer.is_elementwise):
        return optimizer.is_plain
    return all(group.keys() <= {"names", "max_ndim", "weight_decay"} for group in optimizer.groups)


class FederationServer(Stateful):
    """The server of a federation, which samples clients and takes a step after each round.

    Attributes:
        model: the global model x, and with SCAFFOLD also the control variate c, shape (1 or 2, parameters).
    """

    stateful: tuple[str, ...] = ("model", "_flat_optimizer", "_buffers")

    def __init__(self, algorithm: Federated, worker: Worker, problem: Problem) -> None:
        self._algorithm = algorithm
        self._worker = worker
        self._clients = Clients(algorithm, worker, problem)
        module = problem.build_model(worker.device, worker.seed)
        weights = flat_parameters(module)
        layout = layout_of(module)
        self._buffers = SentBuffers(module)
        self.model = weights.new_zeros(2 if algorithm.control_variates else 1, len(weights))
        self.model[0] = weights
        self._means = torch.zeros_like(self.model)  # row 0 has the mean of x - y_k, row 1 that of the corrections d_k
        self._sums = upcast_for_sum(self._means)  # accumulates `_means` in float32 at least
        self._control = upcast_for_sum(self.model[1:])  # c; without SCAFFOLD, each slice `[1:]` is empty
        learning_rate = algorithm.server_learning_rate
        self._flat_optimizer = FlatOptimizer(algorithm.server, self.model[0], self._means[0], learning_rate, layout)
        self._combiner = Combiner(algorithm.combining, worker)
        if not algorithm.combining.is_mean:  # the mean needs no combiner, and earlier checkpoints have none
            self.stateful = (*self.stateful, "_combiner")

    @override
    def state_dict(self) -> dict[str, Any]:
        state = super().state_dict()
        if self._control.dtype != self.model.dtype:  # `model` has only the rounded control variate
            state["control"] = self._control
        return state

    @override
    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        super().load_state_dict(state)
        self._control.copy_(state.get("control", self.model[1:]))

    def message(self) -> torch.Tensor:
        """Return the message that every client of a round receives: `model` and the buffers."""
        return self._buffers.attach(self.model.view(-1))

    def create_tasks(self, number: int, left: int) -> list[ClientTask]:
        """Sample the clients of a round, and return a task for each. Waits until a client is available.

        Args:
            number: the index of the round.
            left: the number of samples that remain in the budget.
        """
        available = self._clients.owners
        timetable = self._clients.timetable
        if timetable is not None:
            available = timetable.among(available, timetable.wait(self._worker, available))
        sampled = self._algorithm.sample(available, number, self._worker.seed)
        return [ClientTask(number, client, self._clients.work(client), left) for client in sampled]

    def run_round(self, tasks: Sequence[ClientTask]) -> None:
        """Run one round: send the tasks to the workers, and take a step along the clients' combined updates."""
        sizes = [int(self._clients.sizes[task.client]) for task in tasks]
        all_samples = int(self._clients.sizes.sum())
        self._sums.zero_()
        if self._algorithm.combining.is_mean:
            for size, (change, correction) in zip(sizes, self._collect_changes(tasks), strict=True):
                self._sums[0].add_(change, alpha=size / sum(sizes))
                self._sums[1:].add_(correction, alpha=size / all_samples)
        else:
            changes = torch.stack([change for change, _ in self._collect_changes(tasks)])
            self._sums[0] = self._combiner.combine(changes, sizes)
        round_into_(self._means, self._sums)
        self._flat_optimizer.step()
        self._buffers.commit()
        self._control += self._sums[1:]
        round_into_(self.model[1:], self._control)
        self._worker.observe(self.model[0], sum(task.samples for task in tasks))

    def _collect_changes(self, tasks: Sequence[ClientTask]) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Yield the change and the correction of each client, in the order of tasks; `blend` averages the buffers."""
        compressor = self._algorithm.compressor
        weights = self.model[0]
        corrections = self.model[1:]
        change_bytes = compressor.num_bytes(weights)
        sizes = self._clients.sizes[[task.client for task in tasks]]
        received = self._send_tasks(tasks, change_bytes + corrections.nbytes + self._buffers.nbytes)
        blend_weights = (sizes / sizes.cumsum()).tolist()  # blending by these in turn gives the mean weighted by size
        for answer, weight in zip(received, blend_weights, strict=True):
            change, correction = split_bytes(self._buffers.blend(answer, weight), change_bytes)
            yield compressor.decode(change, weights), correction.view(weights.dtype).view_as(corrections)

    def _send_tasks(self, tasks: Sequence[ClientTask], answer_bytes: int) -> list[torch.Tensor]:
        """Send the tasks to workers, wait for all answers, and return them in the order of tasks."""
        costs = [task.samples * self._algorithm.devices.slowdown(task.client, self._worker.seed) for task in tasks]
        num_workers = min(self._worker.num_workers, self._algorithm.sampled)
        # The longest task goes to another worker in each round, so that no rank's speed or link matters more.
        rank_of_task = assign_tasks(costs, num_workers, first_rank=tasks[0].number)  # by index, the longest task first
        if not self._worker.memory.shares_values:  # a client's state cannot move, so each client keeps its worker
            rank_of_task = {index: task.client % self._worker.num_workers for index, task in enumerate(tasks)}
        queued_tasks = [tasks[index] for index in rank_of_task]
        answers = collect_answers(self.message(), queued_tasks, list(rank_of_task.values()), answer_bytes)
        answer_of_task = dict(zip(rank_of_task, answers, strict=True))
        return [answer_of_task[index] for index in range(len(tasks))]
