"""The judges of outer algorithms: their published rules as loops of plain PyTorch. It imports nothing of Twinclock."""

from copy import deepcopy

import plain_loop
import torch
from torch.nn.functional import cross_entropy
from torch.nn.utils import clip_grad_norm_


class PlainReplica:
    """A model with its optimizer, which trains on a replica's whole batch."""

    def __init__(self, model, optimizer, learning_rate, max_grad_norm=None):
        self.model, self._max_norm = deepcopy(model), max_grad_norm
        self.weights = {name: each.data for name, each in self.model.named_parameters() if each.requires_grad}
        self._optimizers = plain_loop.OPTIMIZERS[optimizer](self.model, learning_rate)

    def backward(self, inputs, labels):
        cross_entropy(self.model(inputs), labels).backward()

    def step(self):
        if self._max_norm is not None:
            clip_grad_norm_(self.model.parameters(), self._max_norm)
        for each in self._optimizers:
            each.step()
            each.zero_grad()

    def train(self, inputs, labels):
        self.backward(inputs, labels)
        self.step()

    def copy(self):
        return {name: each.clone() for name, each in self.weights.items()}

    def load(self, weights):
        for name, each in weights.items():
            self.weights[name].copy_(each)


def mean(vectors):
    return {name: sum(each[name] for each in vectors) / len(vectors) for name in vectors[0]}


def parts(batch, replicas):
    return zip(replicas, *(each.chunk(len(replicas)) for each in batch), strict=True)


def streaming_diloco(replicas, batches, period, rate, fragments=None, delay=0, alpha=0.0, momentum=0.9):
    """Return the outer weights. With one fragment and the defaults this is DiLoCo."""
    outer, averaged = replicas[0].copy(), {}
    velocity, fragments = {name: torch.zeros_like(each) for name, each in outer.items()}, fragments or [[*outer]]
    for step, batch in enumerate(batches, start=1):
        for replica, *rows in parts(batch, replicas):
            replica.train(*rows)
        for number, names in enumerate(fragments):
            due = (number + 1) * period // len(fragments) % period
            for name in names:
                if (step + delay) % period == due:
                    averaged[name] = sum(outer[name] - each.weights[name] for each in replicas) / len(replicas)
                if step % period == due:
                    velocity[name] = momentum * velocity[name] + averaged[name]
                    outer[name] -= rate * (averaged[name] + momentum * velocity[name])
                    for each in replicas:
                        each.weights[name].copy_(alpha * each.weights[name] + (1 - alpha) * outer[name])
    return outer


def gossip(replicas, batches, matrix, overlap):
    """Return the mean of the replicas."""

    def mix():
        before = [each.copy() for each in replicas]
        for replica, row in zip(replicas, matrix, strict=True):
            replica.load({name: sum(w * each[name] for w, each in zip(row, before, strict=True)) for name in before[0]})

    for batch in batches:
        for replica, *rows in parts(batch, replicas):
            replica.backward(*rows)
        if overlap:
            mix()
        for replica in replicas:
            replica.step()
        if not overlap:
            mix()
    return mean([each.weights for each in replicas])


def ad_psgd(replicas, batches, turns):
    """Return the mean of a passive and an active replica, given the first one's steps (0) and answers (1) in order."""
    passive, active = replicas
    left = [iter(each) for each in batches]
    shared = passive.copy()
    for is_answer in turns:
        if is_answer:
            active.backward(*next(left[1]))
            shared = mean([shared, active.weights])
            active.load(shared)
            active.step()
        else:
            passive.backward(*next(left[0]))
            passive.load(shared)
            passive.step()
            shared = passive.copy()
    return mean([each.weights for each in replicas])


def async_diloco(replicas, batches, arrivals, period, rate, size, momentum=0.9):
    """Return the server's weights, given each replica's batches and the order in which their messages arrive."""
    outer, left, buffer = replicas[0].copy(), [[*each] for each in batches], []
    velocity = {name: torch.zeros_like(each) for name, each in outer.items()}
    for number in arrivals:
        replica, start = replicas[number], replicas[number].copy()
        steps, left[number] = left[number][:period], left[number][period:]
        if not steps:
            continue
        for batch in steps:
            replica.train(*batch)
        buffer.append({name: start[name] - replica.weights[name] for name in start})
        for name in outer:
            outer[name] -= rate * buffer[-1][name] / size
            if len(buffer) % size == 0:
                velocity[name] = momentum * velocity[name] + mean(buffer[-size:])[name]
                outer[name] -= momentum * rate * velocity[name]
        replica.load(outer)
    return outer


def elastic_averaging(replicas, batches, arrivals, period, alpha):
    """Return the centre; see `async_diloco`."""
    centre, left = replicas[0].copy(), [[*each] for each in batches]
    for number in arrivals:
        replica, steps, left[number] = replicas[number], left[number][:period], left[number][period:]
        pull = {name: alpha * (replica.weights[name] - centre[name]) for name in centre}
        centre = {name: centre[name] + pull[name] for name in centre}
        if steps:
            replica.backward(*steps[0])
            replica.load({name: replica.weights[name] - pull[name] for name in centre})
            replica.step()
        for batch in steps[1:]:
            replica.train(*batch)
    return centre
