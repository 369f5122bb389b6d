"""Small models with sparse embeddings, and what plain PyTorch makes of them."""

from dataclasses import dataclass
from functools import cached_property

import torch
from own_models import CLASSES, GLOBAL_BATCH, LEARNING_RATE, ROUTED, Own, job, problem_of
from torch import nn
from torch.nn.functional import cross_entropy, embedding, linear

USED_ROWS = 11
RARE = USED_ROWS - 1  # only the samples `ROUTED` begin with this index
WIDTH = 3


class Mixed(nn.Module):
    """Has tables between dense layers: one with padding that two layers share, a bag, and one that is seldom used."""

    def __init__(self, rows):
        super().__init__()
        self.words = nn.Embedding(rows, WIDTH, padding_idx=0, sparse=True)
        self.same_words = nn.EmbeddingBag(rows, WIDTH, padding_idx=0, sparse=True)
        self.same_words.weight = self.words.weight
        self.gate = nn.Linear(WIDTH, 4)
        self.bag = nn.EmbeddingBag(rows, WIDTH, mode="sum", sparse=True)
        self.rare = nn.Embedding(rows, WIDTH, sparse=True)
        self.rare_layer = nn.Linear(WIDTH, WIDTH)
        self.head = nn.Linear(WIDTH, CLASSES)

    def forward(self, indices):
        hidden = self.words(indices[:, 1]) + self.same_words(indices)
        weights = self.gate(hidden).to(hidden.dtype)
        hidden = hidden + self.bag(indices, per_sample_weights=weights)
        is_rare = indices[:, :1] == RARE
        if is_rare.any():
            hidden = hidden + is_rare * self.rare_layer(self.rare(torch.full_like(indices[:, 0], RARE)))
        return self.head(hidden.tanh())


class OnlyTables(nn.Module):
    """Has no dense parameter. Its two tables get one gradient tensor, and one of them belongs to no embedding."""

    def __init__(self, rows):
        super().__init__()
        self.plain = nn.Parameter(torch.randn(rows, CLASSES))
        self.words = nn.Embedding(rows, CLASSES, padding_idx=0, sparse=True)

    def forward(self, indices):
        return self.words(indices[:, 1]) + embedding(indices[:, 2], self.plain, sparse=True)


class TiedHead(OnlyTables):
    """Uses a table as its output layer too, which makes that gradient dense."""

    def forward(self, indices):
        return linear(super().forward(indices), self.words.weight)[:, :CLASSES]


class SometimesWhole(OnlyTables):
    """Uses a whole table in some batches, but not in the dry run."""

    def forward(self, indices):
        uses_whole = (indices[:, :1] == RARE) & (indices[:, 3:] == RARE)
        outputs = super().forward(indices)
        return outputs + uses_whole * self.plain.mean(0) if uses_whole.any() else outputs


class Centred(OnlyTables):
    """Subtracts a buffer that holds the outputs for the previous batch's first sample, which rank 0 has."""

    def __init__(self, rows):
        super().__init__(rows)
        self.register_buffer("centre", torch.zeros(CLASSES))

    def forward(self, indices):
        outputs = super().forward(indices) - self.centre
        self.centre.copy_(outputs[0].detach())
        return outputs


@dataclass(frozen=True)
class Tables:
    kind: str  # the name of a class above
    rows: int
    augmented = False

    def build(self, seed, dtype):
        torch.default_generator.manual_seed(seed)
        return globals()[self.kind](self.rows).to(dtype)


@dataclass(frozen=True)
class Lookups(Own):
    @cached_property
    def data(self):
        generator = torch.Generator().manual_seed(1)
        indices = torch.randint(RARE, (self.num_samples, 4), generator=generator)
        indices[ROUTED, 0] = RARE
        indices[ROUTED[2], 3] = RARE
        indices[GLOBAL_BATCH : 2 * GLOBAL_BATCH, 1] = 0  # a step that looks up only padding
        return indices, torch.randint(CLASSES, (self.num_samples,), generator=generator)


def make_problem(kind=Mixed, rows=USED_ROWS, dtype="float64"):
    return problem_of(Tables(kind.__name__, rows), dtype, Lookups)


def train_plainly(problem, name, max_norm=None, dense=None, **options):
    """Return the weights after a plain loop with this class of `torch.optim`, on autograd's sparse gradients.

    Args:
        dense: further options of the dense layers' optimizer.
    """
    model, batches = job(problem)
    layers = [each for layer in model.modules() if isinstance(layer, nn.Linear) for each in layer.parameters()]
    tables = [each for each in model.parameters() if each not in set(layers)]
    groups = [(name, tables), (name.removeprefix("Sparse"), layers)]
    optimizers = [getattr(torch.optim, kind)(group, LEARNING_RATE, **options) for kind, group in groups if group]
    optimizers[-1].param_groups[0].update(dense or {})
    for indices, labels in batches:
        model.zero_grad()
        cross_entropy(model(indices), labels).backward()
        used = [each for each in model.parameters() if each.grad is not None]
        if max_norm is not None:  # `clip_grad_norm_` takes no sparse gradients
            norm = nn.utils.get_total_norm([each.grad.to_dense() for each in used])
            for each in used:
                each.grad = each.grad * min(1.0, max_norm / (norm.item() + 1e-6))
        with torch.sparse.check_sparse_tensor_invariants():
            for optimizer in optimizers:
                optimizer.step()
    return model.state_dict()
