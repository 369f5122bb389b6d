"""Clients of federated learning, which have samples of their own and train from the model that they are sent.

    client k:  y <- x
               E epochs over its samples:  y <- y - eta_l (g_k(y) + mu (y - x) + drift)
               sends x - y, compressed

A worker trains clients, one at a time. A client whose device is k times as slow takes k times as long for all of this:
the worker's time is stretched, for real or in virtual time. A client's connection is its worker's with the server.
"""

from abc import ABC
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, ClassVar, override

import numpy as np
import torch

from algorithms.base import Preflight, Takes
from algorithms.parts.compression.compressor import Compression, Compressor, Sender, require_compressor
from algorithms.parts.federation.availability import NO_CLIENT, Availability, Timetable, Trace
from algorithms.parts.federation.client_states import ClientStates
from algorithms.parts.federation.devices import Devices
from algorithms.parts.federation.tasks import ClientTask, do_tasks
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.replica.buffers import SentBuffers
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.declarations.repeats import equal_step
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.rules import Count, Natural, NonNegative, Positive
from harness.sampling.splits import ByUser, Split
from harness.sampling.users import list_users_of_parts
from harness.state.random_streams import RandomStream

# salts that separate these random streams from others with the same seed
_ORDER = 9_107_483
_NOISE = 2_750_159


class _LastDivision:
    """A cache on the problem for the latest `divide_samples`, which takes a second for 100,000 clients."""

    def __init__(self) -> None:
        self.arguments: tuple = ()  # the partition, the number of clients and the seed that gave `parts`
        self.parts: list[np.ndarray] = []  # the samples of each client
        self.timetables: dict[Trace, Timetable] = {}  # for the traces that name users

    def __reduce__(self) -> tuple:
        return type(self), ()  # a pickled cache is empty: another process divides the samples itself


@dataclass(frozen=True)
class WithClients(GradientAlgorithm, ABC):
    """An algorithm whose workers train the clients of one server.

    Args:
        batch_size: the number of samples in a client's step; 0 for all of its samples, as in FedSGD.
        num_clients: the number of clients, each of which has a part of the training set.
        local_epochs: E, the number of passes that a client makes over its samples each time it is sampled.
        proximal: mu, the weight of FedProx's proximal term.
        partition: how the samples are divided among the clients.
        devices: the speed of the clients' devices.
        availability: when clients can be sampled.
        compression: how messages of clients are compressed.
        optimizer: updates the model of a client. Its state is reset each time the client is sampled.
        schedule: the learning rate schedule. The rate stays constant while a client trains.
        server: the optimizer of the server.
        server_learning_rate: the learning rate of the server.
    """

    synchronous: ClassVar[bool] = False  # clients differ in their numbers of samples
    is_sgd: ClassVar[bool] = False
    takes: ClassVar[Takes] = "own"  # the algorithm picks its samples itself, so the setting `data` is ignored

    batch_size: Natural
    num_clients: Count
    local_epochs: Count
    proximal: NonNegative
    partition: Split
    devices: Devices
    availability: Availability
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule
    server: Optimizer
    server_learning_rate: Positive

    @override
    def count_batch_samples(self, problem: Problem) -> int:
        return self.batch_size or self.count_client_samples(problem)

    def count_client_samples(self, problem: Problem) -> int:
        """Return the samples of a client of the mean size, rounded up."""
        return (problem.num_samples + self.num_clients - 1) // self.num_clients

    @override
    def count_stale_updates(self, num_workers: int) -> int:
        return 1  # the server averages the clients' changes

    @override
    def servers(self) -> int:
        return 1

    @property
    def wanted_workers(self) -> int | None:
        """The number of workers that a simulated cluster should have so that no client queues; None for any number."""
        return None

    @property
    def clients_per_update(self) -> int:
        """The number of clients whose changes the server averages in one step."""
        return 1

    @property
    def compressor(self) -> Compressor:
        """The compressor of clients' messages. A compression that can only average over all workers is refused."""
        return require_compressor(self.compression, type(self).__name__.lower())

    def mean_work(self, problem: Problem) -> float:
        """Return the mean number of samples that a client processes each time it is sampled."""
        return self.local_epochs * problem.num_samples / self.count_owners(problem)

    def divide_samples(self, problem: Problem, seed: int) -> list[np.ndarray]:
        """Return the samples of each client. Simulated workers share the result, so do not change it."""
        last = vars(problem).setdefault("_last_division", _LastDivision())
        arguments = (self.partition, self.num_clients, seed)
        if last.arguments != arguments:
            last.parts = self.partition.make_parts(problem, self.num_clients, seed)
            last.timetables = {}
            last.arguments = arguments
        return last.parts

    def is_client_a_user(self, problem: Problem) -> bool:
        """Return whether each of the data's users has a client that no other user has."""
        has_users = isinstance(self.partition, ByUser) and problem.user_of_sample is not None
        return has_users and self.num_clients >= len(problem.list_training_users())

    def make_timetable(self, problem: Problem, seed: int) -> Timetable | None:
        """Return when each client is available, or None if all always are. The seed decides which client a user is.

        Raises:
            UserError: if `availability` does not fit the clients, or its file cannot be read.
        """
        trace = self.availability
        if not (isinstance(trace, Trace) and trace.names_users):
            return trace.timetable(self.num_clients, seed)
        parts = self.divide_samples(problem, seed)
        timetables: dict[Trace, Timetable] = vars(problem)["_last_division"].timetables
        if trace not in timetables:
            if not self.is_client_a_user(problem):
                return trace.timetable(self.num_clients, seed)  # this refuses the setting
            client_of_user = dict.fromkeys(problem.list_all_users(), NO_CLIENT)
            for client, users in enumerate(list_users_of_parts(problem, parts)):
                client_of_user.update(dict.fromkeys(users, client))
            timetables[trace] = trace.make_users_timetable(client_of_user)
        return timetables[trace]

    def count_owners(self, problem: Problem) -> int:
        """Return about how many clients have samples. Only these are sampled; their number may depend on the seed."""
        if problem.is_fake or problem.training_stream is not None:
            return self.num_clients
        return sum(len(part) > 0 for part in self.divide_samples(problem, seed=0))

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        _ = self.compressor  # this refuses a compression that clients cannot use
        rule = f"must be at most the {problem.num_samples} samples of the training set"
        require(self.num_clients <= problem.num_samples, "algorithm.num_clients", rule, self.num_clients)
        self.partition.check_labels(problem, "algorithm/partition", "algorithm/partition=iid")
        self.make_timetable(problem, seed=0)
        return Preflight()


class Clients:
    """The samples and availability of all clients.

    Attributes:
        sizes: the number of samples of each client, shape (clients,).
        owners: the clients that have samples, in order.
        timetable: when clients are available; None if they always are.
    """

    def __init__(self, algorithm: WithClients, worker: Worker, problem: Problem) -> None:
        self._algorithm = algorithm
        self._worker = worker
        self._problem = problem
        self._parts = algorithm.divide_samples(problem, worker.seed)
        self.sizes = np.array([len(part) for part in self._parts])
        self.owners = np.flatnonzero(self.sizes)
        self.timetable = algorithm.make_timetable(problem, worker.seed)

    def work(self, client: int) -> int:
        """Return the number of samples that a client processes each time it is sampled."""
        return int(self.sizes[client]) * self._algorithm.local_epochs

    def learning_rate(self, left: int) -> float:
        """Return the learning rate of a client that is sampled when `left` samples of the budget remain."""
        epochs = (self._worker.sampler.budget - left) / self._problem.num_samples
        factor = self._algorithm.schedule.after(self._worker, epochs, self._worker.sampler.total_epochs)
        return self._algorithm.learning_rate * factor

    def batches(self, task: ClientTask) -> Iterator[torch.Tensor]:
        """Yield the batches of a task, in a new order in every epoch."""
        random = np.random.default_rng([self._worker.seed, _ORDER, task.number, task.client])
        left = task.samples  # the samples of this task that are still to be yielded
        while left:
            order = random.permutation(self._parts[task.client])[:left]
            batch_size = self._algorithm.batch_size or len(order)
            yield from self._worker.sampler.batches_of(torch.from_numpy(order), batch_size)
            left -= len(order)


class ClientTrainer:
    """Trains one client after the other on a worker.

    Attributes:
        weights: the client's weights y, shape (parameters,).
        buffers: the model's buffers, which arrive with a task and leave with its answer.
    """

    def __init__(self, algorithm: WithClients, worker: Worker, problem: Problem, clients: Clients) -> None:
        self._algorithm = algorithm
        self._worker = worker
        self._problem = problem
        self._clients = clients
        self._model = FlatModel(algorithm, problem, problem.build_model(worker.device, worker.seed), guard=False)
        self.weights = self._model.weights
        self.buffers = SentBuffers(self._model.module)
        self._noise = torch.Generator()  # for the compressor; `train` seeds it anew for each task
        self._errors = ClientStates(worker, "error feedback", algorithm.num_clients)

    def train(
        self, common: torch.Tensor, task: ClientTask, drift: torch.Tensor | None = None
    ) -> tuple[torch.Tensor, float]:
        """Train a client, starting from the server's model.

        Args:
            common: the server's weights x, shape (parameters,).
            drift: a correction that is added to every gradient.

        Returns:
            the compressed message of x - y, and the sum of the steps' learning rates, K eta_l.
        """
        algorithm = self._algorithm
        seed = self._worker.seed
        model = self._model
        random = self._problem.traits.drawing_from(RandomStream(seed, _NOISE, task.number, task.client))
        with self._worker.timing.slowed(algorithm.devices.slowdown(task.client, seed)), random:
            self.weights.copy_(common)
            learning_rate = self._clients.learning_rate(task.left)
            steps = 0
            flat_optimizer = FlatOptimizer(algorithm.optimizer, self.weights, model.gradient, learning_rate)

            def take_step(batch: torch.Tensor) -> None:
                model.backward(batch)
                model.clip()
                if algorithm.proximal:
                    model.gradient.add_(self.weights - common, alpha=algorithm.proximal)
                if drift is not None:
                    model.gradient += drift
                if algorithm.proximal or drift is not None:  # these terms give every parameter a gradient
                    flat_optimizer.step()
                else:
                    model.update(flat_optimizer)
                model.zero_grad()

            for batch in self._clients.batches(task):
                if steps:  # a prediction may skip equal steps, but not the first, which creates the optimizer's state
                    equal_step((self, len(batch), drift is None), partial(take_step, batch))
                else:
                    take_step(batch)
                steps += 1
            entropy = np.random.SeedSequence((seed, _NOISE, task.number, task.client))
            self._noise.manual_seed(int(entropy.generate_state(1)[0]))
            return self._encode(task.client, common - self.weights), steps * learning_rate

    def serve_tasks(self, like: torch.Tensor, play: Callable[[torch.Tensor, ClientTask], torch.Tensor]) -> None:
        """Answer the server's tasks by `play` (see `do_tasks`). The model's buffers travel with every message."""

        def run_with_buffers(message: torch.Tensor, task: ClientTask) -> torch.Tensor:
            return self.buffers.attach(play(self.buffers.load(message, like.dtype), task))

        self._worker.state.track(trainer=self)
        for _ in self._worker.state.intervals():
            do_tasks(self._worker, self.buffers.attach(like), run_with_buffers)

    def state_dict(self) -> dict[int, Any]:
        """Return this worker's part of the clients' error feedback. All other state arrives with each task."""
        return self._errors.state_dict() if self._has_sender_state else {}

    def load_state_dict(self, state: dict[int, Any]) -> None:
        """Restore the result of `state_dict`."""
        if self._has_sender_state:
            self._errors.load_state_dict(state)

    @cached_property
    def _has_sender_state(self) -> bool:
        """Whether a client's compression keeps state. A user's compressor may have a sender of its own that does."""
        sender = self._algorithm.compressor.sender(self._noise)
        return type(sender) is not Sender or sender.feedback is not None

    def _encode(self, client: int, change: torch.Tensor) -> torch.Tensor:
        """Compress a client's change, with the error feedback or other state that its last message has left."""
        sender = self._algorithm.compressor.sender(self._noise)
        if not self._has_sender_state:
            return sender.encode(change)
        if saved := self._errors.get(client):
            sender.load_state_dict(saved)
        encoded = sender.encode(change)
        self._errors.put(client, sender.state_dict())
        return encoded
