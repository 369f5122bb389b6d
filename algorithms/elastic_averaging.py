"""Elastic averaging SGD (Zhang, Choromanska and LeCun, NIPS 2015, Algorithm 1, asynchronous).

    worker i:  every `period` of its steps:  x <- x_i;  x_i <- x_i - alpha (x - c);  c <- c + alpha (x - c)
               x_i <- step along the gradient at x

Springs of strength alpha = beta / P (section 3) pull the workers' models x_i and the centre c towards each other. A
server has the centre, which is the model of the run. With a momentum optimizer this is EAMSGD (section 4). A worker
pulls the centre once more before it leaves, so that what it has learnt since its last exchange is not lost.

Workers may send x_i as compressed differences. The centre then knows u_i instead of x_i, and the spring moves both ends
by their known distance: x is u_i, and u_i moves too. The pull is sent uncompressed. This is our own. Qsparse-local-SGD
(Basu et al., NeurIPS 2019, Algorithm 2) is similar, without springs. The rest x_i - u_i comes from the worker's own
steps, as in error feedback, and no spring moves it. What is left of it at the end is lost.

With one worker this is not sequential SGD, unlike other algorithms: the worker is on a spring, too, and the model that
is evaluated is the centre, which follows it at a distance.
"""

from dataclasses import dataclass
from typing import ClassVar

import torch
import torch.distributed as dist
from typing_extensions import override

from algorithms.base import Preflight
from algorithms.flat import flat_parameters
from algorithms.parts.compression.bits import joined
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.compression.differences import known, of_differences
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.servers.buffers import SentBuffers
from algorithms.parts.servers.correspondence import Correspondence
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.contract.headers import announce
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import Count, Fraction


@dataclass(frozen=True)
class ElasticAveraging(GradientAlgorithm):
    """Workers train their own models, which are pulled towards a centre model on a server.

    Args:
        period: the steps of a worker between two exchanges with the centre, tau.
        elasticity: beta; a spring moves both its ends by beta / P of their distance.
        compression: how messages to the centre are compressed, by a contraction; its error feedback is not used. The
            centre then keeps a copy of what it knows of every worker.
        optimizer: updates the model of each worker.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = False
    is_sgd: ClassVar[bool] = False
    tracks_state: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    period: Count
    elasticity: Fraction
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule

    @override
    def servers(self) -> int:
        return 1

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        of_differences(self.compression, "elastic_averaging")
        steps = -(-round(epochs * problem.num_samples) // (self.batch_size * num_workers))
        if steps > self.period:
            return Preflight(period=self.period)
        ends = f"budget.epochs={epochs:g} ends after about {steps} steps of a worker"
        seldom = "workers exchange with the centre only at their first step and at the end"
        return Preflight(notes=[f"algorithm.period={self.period}: {ends}: {seldom}"], period=self.period)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed))
        weights, gradient = model.weights, model.gradient
        flat_optimizer = FlatOptimizer(self.optimizer, weights, gradient, self.learning_rate)
        centre, pull = worker.num_workers, torch.zeros_like(weights)
        sent = known(of_differences(self.compression, "elastic_averaging"), weights)
        buffers, done = SentBuffers(model.module), {"steps": 0}
        worker.state.track(weights=weights, optimizer=flat_optimizer, known=sent, done=done)
        for _ in worker.state.intervals():
            samples = 0
            for batch in worker.batches(problem, self.batch_size):
                exchange = None
                if done["steps"] % self.period == 0:  # the exchange is in flight while the gradient at x is computed
                    exchange = dist.irecv(pull, centre)
                    payload = sent.encode(weights, worker.generator)
                    dist.send(_message(payload, buffers, weights, samples, leaves=False), centre)
                    samples = 0
                model.backward(batch)
                if exchange is not None:
                    exchange.wait()
                    weights -= pull
                    sent.pulled(pull)
                model.step(flat_optimizer, self.learning_rate * self.schedule.at(worker))
                done["steps"], samples = done["steps"] + 1, samples + len(batch)
            payload = sent.encode(weights, worker.generator)
            dist.send(_message(payload, buffers, weights, samples, leaves=True), centre)

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        model = problem.build_model(worker.device, worker.seed)
        centre, buffers = flat_parameters(model), SentBuffers(model)
        compressor = of_differences(self.compression, "elastic_averaging")
        received = [known(compressor, centre) for _ in range(worker.num_workers)]
        header_bytes, payload_bytes = 2 * centre.element_size(), compressor.num_bytes(centre)
        workers = Correspondence(
            worker, centre.new_empty(header_bytes + payload_bytes + buffers.nbytes, dtype=torch.uint8)
        )
        worker.state.track(
            center=centre, buffers=buffers, **{f"known{rank}": each for rank, each in enumerate(received)}
        )
        for _ in worker.state.intervals():
            for _ in received:
                workers.expect()
            while workers.expected:
                source, message = workers.receive()
                message = buffers.blend(message, self.elasticity / worker.num_workers)
                buffers.commit()
                received[source].decode(message[header_bytes:])
                pull = (received[source].vector - centre) * (self.elasticity / worker.num_workers)
                centre += pull
                samples, leaves = workers.read(message[:header_bytes].view(centre.dtype))
                worker.observe(centre, int(samples))
                if not leaves:
                    received[source].pulled(pull)
                    workers.send(source, pull)
                    workers.expect()
            workers.close()


def _message(
    payload: torch.Tensor, buffers: SentBuffers, like: torch.Tensor, samples: int, leaves: bool
) -> torch.Tensor:
    """Return a message whose header has the samples since the last message, and whether it is the last one."""
    return announce(buffers.attach(joined(like.new_tensor([samples, leaves]), payload)), samples, leaves)
