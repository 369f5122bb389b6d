"""Models that differentiate in their forward pass or take objects, with their data, and a plain loop to judge them."""

from dataclasses import dataclass, replace

import torch
from own_models import GLOBAL_BATCH, LEARNING_RATE
from torch import nn
from torch.nn import functional as F
from torch.nn.utils.rnn import pack_sequence
from torch.utils.data import DataLoader, TensorDataset

from harness.problems.users.custom.supervised import Supervised

SAMPLES = 3 * GLOBAL_BATCH
CLASSES = 3


def draw(*shape):
    """Return float32 values, so that a float64 problem has to convert them."""
    return torch.randn(shape, generator=torch.Generator().manual_seed(sum(shape)))


class Critic(nn.Module):
    """Returns its loss, which has a gradient penalty."""

    def __init__(self):
        super().__init__()
        self.net = nn.Sequential(nn.Linear(2, 6), nn.Tanh(), nn.Linear(6, 1))

    def forward(self, fake, real):
        mixed = ((fake + real) / 2).requires_grad_()
        (slope,) = torch.autograd.grad(self.net(mixed).sum(), mixed, create_graph=True)
        return (self.net(fake) - self.net(real)).mean() + (slope.norm(dim=1) - 1).square().mean()


class Forces(nn.Module):
    """Returns the negative gradient of an energy. Its first layer gets its shape from the first batch."""

    def __init__(self):
        super().__init__()
        self.energy = nn.Sequential(nn.LazyLinear(6), nn.Tanh(), nn.Linear(6, 1, bias=False))

    def forward(self, positions):
        positions = positions if positions.requires_grad else positions.detach().requires_grad_()
        return -torch.autograd.grad(self.energy(positions).sum(), positions, create_graph=self.training)[0]


def chain_with_forces():
    return nn.Sequential(nn.Linear(2, 2), nn.Tanh(), Forces())


def pairs():
    return TensorDataset(*draw(2, SAMPLES, 2))


def selected_error(outputs, targets):
    """Return a loss whose denominator only a forward pass can count."""
    return (outputs - targets)[outputs.detach() < 2 * targets].square().mean()


@dataclass(slots=True)
class Graphs:
    """A batch without a method `to`, whose parts are no tensors in part."""

    x: torch.Tensor
    owner: torch.Tensor
    y: torch.Tensor
    count: int
    names: list[str]


class Moving:
    """A batch that only its own method `to` may move."""

    def __init__(self, graphs):
        self.parts = {"graphs": graphs}

    def to(self, device):
        graphs = self.parts["graphs"]
        return Moving(replace(graphs, x=graphs.x.to(device)))


def sequences():
    return [(draw(number + 9, 2)[: 1 + number % 5], number % CLASSES) for number in range(SAMPLES)]


def join_graphs(samples):
    owner = torch.cat([torch.full([len(x)], number) for number, (x, _) in enumerate(samples)])
    labels = torch.tensor([label for _, label in samples])
    return Graphs(torch.cat([x for x, _ in samples]), owner, labels, len(samples), ["graph"] * len(samples))


def label_nodes(samples):
    graphs = join_graphs(samples)
    return replace(graphs, y=graphs.y[graphs.owner])


def join_moving(samples):
    graphs = join_graphs(samples)
    return Moving(graphs), graphs.y


def pack(samples):
    return pack_sequence([x for x, _ in samples], enforce_sorted=False), torch.tensor([y for _, y in samples])


class Pooled(nn.Module):
    def __init__(self):
        super().__init__()
        self.inner = nn.Linear(2, 4)
        self.head = nn.Linear(4, CLASSES)

    def forward(self, graphs):
        graphs = graphs.parts["graphs"] if isinstance(graphs, Moving) else graphs
        graphs.x = self.inner(graphs.x).tanh()  # graph networks often change their batch
        return self.head(graphs.x.new_zeros(graphs.count, 4).index_add(0, graphs.owner, graphs.x))


class PooledWithLoss(Pooled):
    def forward(self, graphs):
        return F.cross_entropy(super().forward(graphs), graphs.y)


class OfNodes(Pooled):
    def forward(self, x, owner):
        hidden = self.inner(x).tanh()
        return self.head(hidden + torch.zeros_like(hidden).index_add(0, owner, hidden)[owner])


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.gru = nn.GRU(2, 4)
        self.head = nn.Linear(4, CLASSES)

    def forward(self, packed):
        return self.head(self.gru(packed)[1][0])


@dataclass(frozen=True)
class Case:
    """A problem by the names of its parts, and its loss as a plain loop computes it from a model and a batch."""

    model: str
    dataset: str
    loss: str
    compute_loss: object
    collate_fn: str | None = None
    inputs: tuple = ()

    def make_problem(self):
        model, dataset, collate_fn = (
            name and f"{__name__}.{name}" for name in (self.model, self.dataset, self.collate_fn)
        )
        usual = "float64", LEARNING_RATE, GLOBAL_BATCH, LEARNING_RATE, None
        return Supervised(*usual, model, dataset, self.loss, None, collate_fn, [*self.inputs], None, {}, 1024, 0)

    def train_plainly(self):
        """Return the weights after an epoch, and the loss of all samples then."""
        model = self.make_problem().build_model(torch.device("cpu"), 0)
        data = [(x.double(), y.double() if torch.is_tensor(y) else y) for x, y in globals()[self.dataset]()]
        collate_fn = globals().get(self.collate_fn)
        optimizer = torch.optim.SGD(model.parameters(), LEARNING_RATE)
        for batch in DataLoader(data, GLOBAL_BATCH, collate_fn=collate_fn):
            optimizer.zero_grad()
            self.compute_loss(model, batch).backward()
            optimizer.step()
        (whole,) = DataLoader(data, SAMPLES, collate_fn=collate_fn)
        return model.state_dict(), self.compute_loss(model.eval(), whole).item()


def classify(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1])


def regress(model, batch):
    return F.mse_loss(model(batch[0]), batch[1])


_MSE = "torch.nn.MSELoss"
_CLASSES = "torch.nn.CrossEntropyLoss"
CASES = {
    "penalty": Case("Critic", "pairs", "model", lambda model, batch: model(*batch)),
    "forces": Case("Forces", "pairs", _MSE, regress),
    "chain": Case("chain_with_forces", "pairs", _MSE, regress),
    "counted": Case(
        "Forces", "pairs", f"{__name__}.selected_error", lambda model, batch: selected_error(model(batch[0]), batch[1])
    ),
    "dataclass": Case(
        "Pooled", "sequences", _CLASSES, lambda model, each: classify(model, (each, each.y)), "join_graphs"
    ),
    "own_loss": Case("PooledWithLoss", "sequences", "model", lambda model, graphs: model(graphs), "join_graphs"),
    "nodes": Case(
        "OfNodes",
        "sequences",
        _CLASSES,
        lambda model, graphs: F.cross_entropy(model(graphs.x, graphs.owner), graphs.y),
        "label_nodes",
        ("x", "owner"),
    ),
    "moving": Case("Pooled", "sequences", _CLASSES, classify, "join_moving"),
    "packed": Case("Recurrent", "sequences", _CLASSES, classify, "pack"),
}
