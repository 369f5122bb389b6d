"""The messages between a federated server and its workers: a task with the model to begin from, and its result.

    server -> worker  a vector, such as the model, and the client that is to train from it
    worker -> server  that client's answer

Both messages are sent and counted for every client, as if devices kept nothing between rounds. While a worker trains a
client, it sends its last answer and receives its next task.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

import torch
import torch.distributed as dist

from algorithms.parts.compression.bits import join_bytes, split_bytes
from algorithms.parts.servers.correspondence import read_values
from harness.core.declarations.headers import announce
from harness.core.worker import Worker


class ClientTask(NamedTuple):
    """The task that a worker gets with the model: its number, the client that trains, and the samples to process.

    A task of 0 samples means that there are no more tasks. `left` is the number of samples that remained of the run's
    budget when the task was given, or when its round began.
    """

    number: int
    client: int
    samples: int
    left: int


GOODBYE = ClientTask(0, 0, 0, 0)


def make_message(vector: torch.Tensor, task: ClientTask) -> torch.Tensor:
    """Return a uint8 message with a copy of a vector and its task. `announce` lets a fake message carry the task."""
    return announce(join_bytes(vector, torch.tensor(task, dtype=torch.int64, device=vector.device)), *task)


def do_tasks(worker: Worker, like: torch.Tensor, play: Callable[[torch.Tensor, ClientTask], torch.Tensor]) -> None:
    """Receive tasks and send answers, until the server has no more tasks.

    Args:
        like: a vector of the shape and dtype that the server sends.
        play: a function that takes a vector and a task and returns the answer: uint8, always of the same length.
    """
    server = worker.num_workers  # the server has the rank after the last worker
    inbox = make_message(like, GOODBYE)
    sending = list[dist.Work | None]()  # the send of the last answer, if there is one
    coming = dist.irecv(inbox, server)
    while True:
        wait_for_messages([coming])
        vector, numbers = split_bytes(inbox, like.nbytes)
        task = ClientTask(*map(int, read_values(worker, numbers.view(torch.int64), inbox)))
        if not task.samples:
            return wait_for_messages(sending)
        coming = dist.irecv(inbox, server)
        answer = play(vector.view(like.dtype), task)
        worker.measure("comm/download_bytes", float(inbox.nbytes))
        worker.measure("comm/upload_bytes", float(answer.nbytes))
        wait_for_messages(sending)
        sending = [dist.isend(answer, server)]


def assign_tasks(costs: Sequence[float], num_workers: int, first_rank: int) -> dict[int, int]:
    """Give the longest remaining task to the worker with the least work, until none is left.

    Args:
        costs: the relative duration of each task.
        first_rank: the worker that gets the longest task, modulo `num_workers`.

    Returns:
        the rank for each task's index, in the order of assignment.

    >>> assign_tasks([1.0, 5.0, 2.0], num_workers=2, first_rank=1)
    {1: 1, 2: 0, 0: 0}
    """
    loads = [(0.0, turn) for turn in range(num_workers)]  # a heap of each worker's work and offset from `first_rank`
    ranks = {}
    for index in sorted(range(len(costs)), key=lambda task: -costs[task]):
        load, turn = loads[0]
        heapq.heapreplace(loads, (load + costs[index], turn))
        ranks[index] = (first_rank + turn) % num_workers
    return ranks


def collect_answers(
    vector: torch.Tensor, tasks: Sequence[ClientTask], ranks: Sequence[int], num_bytes: int
) -> Iterator[torch.Tensor]:
    """Send workers their tasks, and yield their answers in the order of tasks. All messages are in flight together.

    Args:
        vector: the vector that all clients start from.
        ranks: the worker that does each task.
        num_bytes: the size of an answer in bytes.
    """
    inboxes = vector.new_empty((len(tasks), num_bytes), dtype=torch.uint8)
    coming = [dist.irecv(inbox, rank) for inbox, rank in zip(inboxes, ranks, strict=True)]
    going = [dist.isend(make_message(vector, task), rank) for task, rank in zip(tasks, ranks, strict=True)]
    for inbox, *works in zip(inboxes, going, coming, strict=True):
        wait_for_messages(works)  # a worker that has answered has also received its task
        yield inbox


def dismiss_workers(worker: Worker, vector: torch.Tensor) -> None:
    """Tell all workers that there are no more tasks."""
    wait_for_messages([dist.isend(make_message(vector, GOODBYE), rank) for rank in range(worker.num_workers)])


def wait_for_messages(works: Iterable[dist.Work | None]) -> None:
    """Wait until all these messages have been sent or received."""
    for work in works:
        assert work is not None  # None only for a rank outside the group
        work.wait()
