"""Programs with differently nested batches, a `collate_fn` that needs two samples, or compiled parts.

Each function is named by a setting, so that real workers can import it.
"""

import os
from pathlib import Path
from typing import Any, NamedTuple

import torch
from own_models import CLASSES, GLOBAL_BATCH, LEARNING_RATE
from torch import Tensor, nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, IterableDataset, default_collate

from harness.problems.users.custom.supervised import Supervised

SAMPLES = 4 * GLOBAL_BATCH
WIDTH = 4
CALLS = "HABITS_CALLS"  # the variable that names a file, to which `note_calls` adds a line for each call of a graph


def draw(seed: int, *shape: int) -> Tensor:
    return torch.randn(shape, dtype=torch.float64, generator=torch.Generator().manual_seed(seed))


def points(size: int = SAMPLES) -> list[tuple[Tensor, int]]:
    return [(draw(number, WIDTH), number % CLASSES) for number in range(size)]


def bags() -> list[tuple[Tensor, Tensor]]:
    """Return samples with a label for each of their vectors. The first batches have only samples of two vectors."""
    lengths = [2 if number < GLOBAL_BATCH + 3 else 1 + number % 3 for number in range(SAMPLES)]
    return [(draw(seed, size, WIDTH), torch.arange(seed, seed + size) % CLASSES) for seed, size in enumerate(lengths)]


def truncated_bags() -> list[tuple[Tensor, Tensor]]:
    """Return bags of which only a few are shorter than the limit, so a dry run takes none of those."""
    lengths = [1 if number in (9, 20, 26, 41) else 3 for number in range(SAMPLES)]
    return [(draw(seed, size, WIDTH), torch.arange(size) % 2 + 1) for seed, size in enumerate(lengths)]


def mostly_single_bags() -> list[tuple[Tensor, Tensor]]:
    """Return bags of which only a few have several vectors, so a dry run takes none of those."""
    lengths = [3 if number in (9, 20, 26, 41) else 1 for number in range(SAMPLES)]
    return [(draw(seed, size, WIDTH), torch.arange(size) % 2 + 1) for seed, size in enumerate(lengths)]


def scenes() -> list[tuple[Tensor, dict[str, Any]]]:
    """Return samples as the tutorial of torchvision makes them for a detector."""
    return [(x, {"labels": y, "image_id": number, "file": "a.png"}) for number, (x, y) in enumerate(bags())]


class Bags(IterableDataset):
    def __iter__(self) -> Any:
        return iter(bags())

    def __len__(self) -> int:
        return SAMPLES


def layers() -> nn.Sequential:
    return nn.Sequential(nn.Linear(WIDTH, 6), nn.Tanh(), nn.Linear(6, 6), nn.Tanh(), nn.Linear(6, CLASSES))


def list_samples(samples: list) -> tuple[list[Tensor], list[dict[str, Tensor]]]:
    return [vectors for vectors, _ in samples], [{"labels": labels} for _, labels in samples]


def zip_samples(samples: list) -> tuple[tuple, ...]:
    return tuple(zip(*samples, strict=True))


def concatenate(samples: list) -> list[Tensor]:
    return [torch.cat(parts) for parts in zip(*samples, strict=True)]


def stack_inputs(samples: list) -> tuple[Tensor, list[int]]:
    return torch.stack([x for x, _ in samples]), [y for _, y in samples]


def list_inputs(samples: list) -> tuple[list[Tensor], Tensor]:
    return [vectors for vectors, _ in samples], torch.stack([labels[0] for _, labels in samples])


def classify(scores: Tensor, labels: Tensor | list[int]) -> Tensor:
    return F.cross_entropy(scores, torch.as_tensor(labels))


def list_labels(samples: list) -> tuple[Tensor, list[Tensor]]:
    return torch.stack([vectors[0] for vectors, _ in samples]), [labels for _, labels in samples]


class DenseDetector(nn.Module):
    """Takes stacked images and a list with the labels of each, and returns the mean loss of all labels."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = layers()

    def forward(self, images: Tensor, labels: list[Tensor]) -> Tensor:
        lengths = torch.tensor([len(of_image) for of_image in labels])
        return F.cross_entropy(self.layers(images).repeat_interleave(lengths, 0), torch.cat(labels))


class Detector(nn.Module):
    """Takes a tensor and a dictionary for each sample, and returns its loss."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = layers()

    def forward(self, images: list[Tensor], targets: list[dict[str, Tensor]]) -> Tensor:
        return F.cross_entropy(self.layers(torch.cat(images)), torch.cat([target["labels"] for target in targets]))


def pad(samples: list) -> dict[str, Tensor]:
    """Return a batch that has a mask only if it has padding."""
    vectors, labels = zip(*samples, strict=True)
    padded = nn.utils.rnn.pad_sequence(list(labels), batch_first=True, padding_value=-100)
    mask = {"mask": padded >= 0} if (padded < 0).any() else {}
    return mask | {"x": nn.utils.rnn.pad_sequence(list(vectors), batch_first=True), "labels": padded}


def pad_with_none(samples: list) -> dict[str, Tensor | None]:
    return {"mask": None} | pad(samples)


class Tagger(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layers = layers()

    def forward(self, x: Tensor, mask: Tensor | None = None) -> Tensor:
        mean = x.mean(1) if mask is None else x.sum(1) / mask.sum(1, keepdim=True)
        return self.layers(x + mean[:, None]).transpose(1, 2)


def pairs_in_any_order() -> list[dict[str, Any]]:
    samples = [{"left": x, "right": draw(99 + number, WIDTH), "y": y} for number, (x, y) in enumerate(points())]
    return [dict(reversed(sample.items())) if number % 5 > 1 else sample for number, sample in enumerate(samples)]


class Difference(Tagger):
    def forward(self, left: Tensor, right: Tensor) -> Tensor:
        return self.layers(left - 2 * right)


def refuse_one(samples: list) -> list[Tensor]:
    """End the program at a batch of one, which no check can take for the answer to its question."""
    if len(samples) < 2:
        raise KeyboardInterrupt("collate_fn has got one sample")
    return default_collate(samples)


def pick_partners(samples: list) -> list[Tensor]:
    """Search for another sample for each one, and return them in the order that has been found."""
    order = torch.randperm(len(samples))
    while (order == torch.arange(len(samples))).any():
        order = torch.randperm(len(samples))
    return default_collate([samples[index] for index in order])


def note_calls(graph: torch.fx.GraphModule, examples: list[Tensor]) -> Any:
    """Compile nothing, but show that a graph is called."""

    def call(*inputs: Tensor) -> Any:
        if CALLS in os.environ:
            with Path(os.environ[CALLS]).open("a") as file:
                file.write(f"{os.getpid()}\n")
        return graph(*inputs)

    return call


def compiled_layers() -> nn.Module:
    return torch.compile(layers(), backend=note_calls)


def compiled_blocks() -> nn.Module:
    first, *others, last = layers()
    return nn.Sequential(torch.compile(nn.Sequential(first, *others), backend=note_calls, fullgraph=True), last)


class Habit(NamedTuple):
    """A program by the names of its parts."""

    model: str
    dataset: str
    collate_fn: str | None = None
    loss: str = "torch.nn.CrossEntropyLoss"

    def make_problem(self, **plan: str) -> Supervised:
        model, dataset, collate_fn = (name and f"{__name__}.{name}" for name in self[:3])
        usual = "float64", LEARNING_RATE, GLOBAL_BATCH, LEARNING_RATE, None
        return Supervised(*usual, model, dataset, self.loss, None, collate_fn, [], None, plan, 1024, 0)

    def compute_loss(self, model: nn.Module, batch: Any) -> Tensor:
        if self.loss == "model":
            return model(*batch)
        if isinstance(batch, dict):
            targets = batch.pop("labels" if "labels" in batch else "y")
            return F.cross_entropy(model(**batch), targets)
        return classify(model(batch[0]), batch[1])

    def load(self, batch_size: int) -> DataLoader:
        return DataLoader(list(globals()[self.dataset]()), batch_size, collate_fn=globals().get(self.collate_fn))

    def train_plainly(self) -> nn.Module:
        """Return the model after an epoch of a plain loop."""
        model = self.make_problem().build_model(torch.device("cpu"), 0)
        optimizer = torch.optim.SGD(model.parameters(), LEARNING_RATE)
        with torch.compiler.set_stance("force_eager"):
            for batch in self.load(GLOBAL_BATCH):
                optimizer.zero_grad()
                self.compute_loss(model, batch).backward()
                optimizer.step()
        return model


HABITS = {
    "lists": Habit("Detector", "bags", "list_samples", "model"),
    "stream of lists": Habit("Detector", "Bags", "list_samples", "model"),
    "lists of mostly one length": Habit("Detector", "truncated_bags", "list_samples", "model"),
    "joined, of mostly one length": Habit("layers", "truncated_bags", "concatenate"),
    "lists of mostly one item": Habit("DenseDetector", "mostly_single_bags", "list_labels", "model"),
    "joined, of mostly one item": Habit("layers", "mostly_single_bags", "concatenate"),
    "numbers in targets": Habit("Detector", "scenes", "zip_samples", "model"),
    "list of labels": Habit("layers", "points", "stack_inputs", "habits.classify"),
    "optional key": Habit("Tagger", "bags", "pad"),
    "none": Habit("Tagger", "bags", "pad_with_none"),
    "order of keys": Habit("Difference", "pairs_in_any_order"),
    "refuses one": Habit("layers", "points", "refuse_one"),
    "partners": Habit("layers", "points", "pick_partners"),
    "compiled": Habit("compiled_layers", "points"),
    "compiled block": Habit("compiled_blocks", "points"),
}
