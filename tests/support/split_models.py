"""Models that are hard to split, and the algorithms that split them."""

from collections.abc import Callable
from dataclasses import InitVar, dataclass, field

import torch
from own_models import CLASSES, Expert, Own, problem_of
from torch import nn
from torch.nn.functional import linear

CHECKPOINTING, SHARD = "algorithm.checkpointing=true", "algorithm.shard_data=true"


@dataclass(frozen=True)
class Split:
    """An algorithm's settings, its workers, and how many of them divide the global batch."""

    settings: tuple[str, ...]
    workers: int = 2
    replicas: int = 1

    def __call__(self, function, problem, *more):
        return function(problem, *self.settings, *more, workers=self.workers, replicas=self.replicas)


def pipeline(schedule, workers=2, micro_batches=4):
    chosen = f"algorithm/pipeline_schedule={schedule}", f"algorithm.micro_batches={micro_batches}"
    return Split(("algorithm=pipeline", "algorithm.balance=layers", *chosen), workers)


def mesh(data, tensor, stages, *more):
    shape = f"algorithm.mesh={{data: {data}, tensor: {tensor}, pipeline: {stages}}}"
    chosen = "algorithm=parallel_3d", "algorithm.balance=layers", "algorithm.micro_batches=2"
    return Split((*chosen, shape, *more), data * tensor * stages, data)


SPLITS = {
    "fsdp": Split(("algorithm=fsdp",), 2, 2),
    "hsdp": Split(("algorithm=fsdp", "algorithm.shard_size=2", "algorithm.prefetch=1", CHECKPOINTING), 4, 4),
    "fsdp_plain": Split(("algorithm=fsdp_plain",), 3, 3),
    "tensor_parallel": Split(("algorithm=tensor_parallel",)),
    "model_parallel": Split(("algorithm=model_parallel", "algorithm.balance=layers"), 3),
    "gpipe": pipeline("gpipe", 3, 5),
    **{name: pipeline(name) for name in ("one_f_one_b", "interleaved", "zero_bubble", "zero_bubble_v")},
    "2d": mesh(2, 2, 1, SHARD, CHECKPOINTING),
    "3d": mesh(2, 2, 2),
    "3d_sharded": mesh(2, 2, 2, SHARD),
}
PIPEDREAM = Split(("algorithm=pipedream", "algorithm.balance=layers"))


@dataclass(frozen=True)
class Made:
    """An architecture for `Own`, from a function that makes the model."""

    make: InitVar[Callable[[], nn.Module]]  # no field, because settings cannot hold a function
    plan: dict[str, str] = field(default_factory=dict)
    width: int = 4
    augmented: bool = False

    def __post_init__(self, make):
        vars(self)["make"] = make

    def build(self, seed, dtype):
        torch.default_generator.manual_seed(seed)
        return self.make().to(dtype)


class Planned(Own):
    def tensor_plan(self):
        return self.architecture.plan


def made(make, plan=None, dtype="float64", kind=Planned, **options):
    return problem_of(Made(make, plan or {}, **options), dtype, kind)


PLAN = {"*.up": "column", "*.down": "row"}


class Block(nn.Module):
    def __init__(self, inside=None, after=None):
        super().__init__()
        self.down, self.up = nn.Linear(6, 4), nn.Linear(4, 6)  # not in the order in which they run
        self.inside, self.after = inside or nn.Tanh(), after or nn.Identity()

    def forward(self, x):
        return x + self.after(self.down(self.inside(self.up(x))))


class Scale(nn.Module):
    def __init__(self):
        super().__init__()
        self.factor, self.spare = nn.Parameter(torch.tensor(1.5)), nn.Parameter(torch.ones(3, 2))

    def forward(self, x):
        return self.factor * x


def hard_chain():
    """A chain with an expert that some ranks and steps skip, and with tied, frozen, scalar and unused parameters."""
    first, frozen, last = Block(after=Scale()), Block().requires_grad_(False), Block()
    last.up.weight = first.up.weight
    return nn.Sequential(Expert(4, 4), first, frozen, last, nn.Linear(4, CLASSES))


def frozen_start():
    return nn.Sequential(*(Block().requires_grad_(False) for _ in range(2)), Block(), nn.Linear(4, CLASSES))


def with_batch_norm():
    blocks = [Block(after=nn.BatchNorm1d(4)) for _ in range(2)]
    return nn.Sequential(*blocks, nn.utils.parametrizations.spectral_norm(nn.Linear(4, CLASSES)))


def with_batch_norm_alone():
    """Return a chain without spectral norm, whose reference cycle costs every check a full garbage collection."""
    return nn.Sequential(*(Block(after=nn.BatchNorm1d(4)) for _ in range(2)), nn.Linear(4, CLASSES))


def with_dropout():
    return nn.Sequential(*(Block(nn.Dropout(0.5), nn.Dropout(0.5)) for _ in range(2)), nn.Linear(4, CLASSES))


class Stashes(nn.Linear):
    def forward(self, x):
        y = super().forward(x)
        self.auxiliary = self.weight.square().mean()
        return y


class Net(nn.Module):
    """No chain: it has parameters of its own, and modules that run twice, never, or lend their weights."""

    def __init__(self):
        super().__init__()
        self.temperature, self.shift = nn.Parameter(torch.tensor(0.7)), nn.Parameter(torch.randn(4))
        self.blocks = nn.ModuleList([Block(), Block()])
        self.never, self.lender, self.viewed, self.stashes = *(nn.Linear(4, 4) for _ in range(3)), Stashes(4, 4)
        self.head = nn.Linear(4, CLASSES)

    def forward(self, x):
        x = self.viewed(self.lender(x + self.shift)[None]).tanh_()[0]
        for block in (*self.blocks, self.blocks[0]):
            x = block(x)
        x = self.stashes(linear(x, self.lender.weight)) + self.stashes.auxiliary
        return self.head(x).log_softmax(1) / self.temperature


NET_PLAN = {"blocks.*.up": "column", "blocks.*.down": "row", "head": "column"}


class Router(nn.Module):
    """Its own `forward` decides by the batch which modules run."""

    def __init__(self):
        super().__init__()
        self.expert, self.head = Block(), nn.Linear(4, CLASSES)

    def forward(self, x):
        routed = (x[:, 0] > 1).nonzero()[:, 0]
        return self.head(x.index_add(0, routed, self.expert(x[routed])) if len(routed) else x)
