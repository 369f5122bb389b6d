"""Elastic averaging SGD (Zhang, Choromanska and LeCun, NIPS 2015, Algorithm 1, asynchronous).

    worker i:  every `period` of its steps:  x <- x_i;  x_i <- x_i - alpha (x - c);  c <- c + alpha (x - c)
               x_i <- step along the gradient at x

Springs of strength alpha = beta / P (section 3) pull the P workers' models x_i and the centre c towards each other;
beta is the setting `elasticity`.

A server holds the centre, which is the model of the run. With a momentum optimizer this is EAMSGD (section 4). A worker
pulls the centre once more before it leaves, so that what it has learnt since its last exchange is not lost.

Workers may send x_i as compressed differences. The centre then knows u_i instead of x_i, and the spring moves both ends
by their known distance: x is u_i, and u_i moves too. The pull is sent uncompressed. This variant is our own.
Qsparse-local-SGD (Basu et al., NeurIPS 2019, Algorithm 2) is similar, without springs. The residual x_i - u_i comes
from the worker's own steps, as in error feedback, and no spring moves it. The residual at the end of the run is lost.

With one worker this is not sequential SGD, unlike other algorithms: the worker is on a spring, too, and the model that
is evaluated is the centre, which follows it at a distance.

With `algorithm/inner` a group of workers takes the place of worker i. Its leader gathers x_i, and scatters the pull.
"""

from dataclasses import dataclass
from typing import ClassVar, override

import torch
import torch.distributed as dist

from algorithms.flat import flat_parameters
from algorithms.parts.compression.bits import join_bytes
from algorithms.parts.compression.differences import make_estimate
from algorithms.parts.sums import find_sum_dtype, round_into_, upcast_for_sum
from twinclock import (
    Compression,
    Correspondence,
    Count,
    Fraction,
    Optimizer,
    OuterAlgorithm,
    Preflight,
    Problem,
    Schedule,
    Worker,
    announce,
)

# A message's header has two numbers: the samples since the worker's last message, and one of these statuses.
_STAYS = 0  # the worker trains on, and waits for the pull
_LEAVES = 1  # this is its last message before a checkpoint or the end of the run
ABSENT = 2  # this is its last message too, but the worker is absent, so its outdated model must not move the centre


@dataclass(frozen=True)
class ElasticAveraging(OuterAlgorithm):
    """Workers train their own models, which are pulled towards a centre model on a server.

    Args:
        period: tau, the number of steps that a worker takes between two exchanges with the centre.
        elasticity: beta; a spring moves both its ends by beta / P of their distance.
        compression: how messages to the centre are compressed, by a contraction; its error feedback is not used. The
            centre then keeps an estimate of every worker's model.
        optimizer: updates the model of each worker.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = False
    is_sgd: ClassVar[bool] = False
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    period: Count
    elasticity: Fraction
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule

    @override
    def count_stale_updates(self, num_workers: int) -> int:
        return 1  # every worker steps on a model of its own

    @override
    def servers(self) -> int:
        return 1

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        self.compression.require_contraction("elastic_averaging")
        steps = self.steps_of_replica(problem, num_workers, epochs)
        if steps > self.period or problem.is_fake:
            return Preflight(period=self.period)
        ends = f"budget.epochs={epochs:g} ends after about {steps} steps of a worker"
        seldom = "workers exchange with the centre only at their first step and at the end"
        return Preflight(notes=[f"algorithm.period={self.period}: {ends}: {seldom}"], period=self.period)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem)
        centre = worker.num_workers  # the rank of the server
        weights = replica.weights
        buffers = replica.sent_buffers()
        done = {"steps": 0}  # a dict, so that a checkpoint can restore the count in place
        compressor = self.compression.require_contraction("elastic_averaging")
        sent = make_estimate(compressor, replica.gather(weights.read()))  # u_i, the server's estimate of x_i
        pull = torch.zeros_like(sent.vector)  # alpha (x - c), the server's answer
        worker.state.track(known=sent, done=done)

        def send_weights(samples: int, status: int) -> None:
            """Send a header and x_i. The server answers with the pull only if the worker stays."""
            whole = replica.gather(weights.read())
            if replica.is_leader:
                payload = sent.encode(whole, worker.generator)
                header_dtype = find_sum_dtype(whole.dtype)  # 16 bits would round `samples`
                header = whole.new_tensor([samples, status], dtype=header_dtype)
                message = buffers.attach(join_bytes(header, payload))  # appends buffers such as BatchNorm's
                dist.send(announce(message, samples, status), centre)  # `announce` lets fake tensors carry the header

        for _ in worker.state.intervals():
            samples = 0
            for batch in replica.batches():
                if done["steps"] % self.period != 0:
                    replica.train(batch)
                else:  # the exchange is in flight while the gradient at x is computed
                    answer = dist.irecv(pull, centre) if replica.is_leader else None
                    send_weights(samples, _STAYS)
                    replica.backward(batch)
                    if answer is not None:
                        answer.wait()
                    weights.write(weights.read().sub_(replica.scatter(pull)))  # x_i <- x_i - alpha (x - c)
                    sent.pulled(pull)  # u_i moves too
                    replica.step()
                    samples = 0
                done["steps"] += 1
                samples += replica.samples(batch)
            send_weights(samples, ABSENT if worker.presence.must_leave() else _LEAVES)

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        model = problem.build_model(worker.device, worker.seed)
        leaders = self.leaders(worker.num_workers)
        centre = flat_parameters(model)
        buffers = self.buffers_at_server(model, worker.num_workers)
        compressor = self.compression.require_contraction("elastic_averaging")
        alpha = self.elasticity / len(leaders)
        received = {rank: make_estimate(compressor, centre) for rank in leaders}  # u_i of each worker
        header_dtype = find_sum_dtype(centre.dtype)
        header_bytes = 2 * header_dtype.itemsize
        message_bytes = header_bytes + compressor.num_bytes(centre) + buffers.nbytes
        workers = Correspondence(worker, centre.new_empty(message_bytes, dtype=torch.uint8))
        total = upcast_for_sum(centre)  # c in float32 at least, since each worker's update is small
        estimates = {f"known{rank}": estimate for rank, estimate in received.items()}
        worker.state.track(center=total, buffers=buffers, **estimates)
        for _ in worker.state.intervals():  # checkpoints lie between intervals, when no message is in flight
            round_into_(centre, total)  # a checkpoint restores only `total`
            for _ in leaders:
                workers.expect()  # posts one receive, which any worker may fill
            while workers.expected:
                source, message = workers.receive()
                strength = alpha
                # Reading the header waits for the GPU. So it is read this early only if workers can be absent.
                if worker.program.timetable is not None:
                    _, status = workers.read(message[:header_bytes].view(header_dtype))
                    strength = 0.0 if status == ABSENT else alpha
                message = buffers.blend(message, strength)  # pulls the model's buffers too, and strips them
                buffers.commit()
                received[source].decode(message[header_bytes:])
                pull = (received[source].vector - centre) * strength
                total += pull  # c <- c + alpha (x - c)
                round_into_(centre, total)
                samples, status = workers.read(message[:header_bytes].view(header_dtype))
                worker.observe(centre, int(samples))
                if status == _STAYS:
                    received[source].pulled(pull)
                    workers.send(source, pull)
                    workers.expect()
            workers.close()
