"""A batch that spans two epochs can have a sample twice. A dataset that reads whole batches may refuse that."""

from typing import Any

import pytest
import torch
from composed import execution
from torch.utils.data import default_collate

FEATURES = torch.randn(10, 4, generator=torch.Generator().manual_seed(0))
LABELS = FEATURES[:, :3].argmax(1)


class OneByOne:
    def __init__(self, noise: float = 0.0) -> None:
        self.noise = noise

    def __len__(self) -> int:
        return len(LABELS)

    def __getitem__(self, index: int) -> tuple[torch.Tensor, torch.Tensor]:
        noise = self.noise * torch.randn(4) if self.noise else 0.0
        return FEATURES[index] + noise, LABELS[index]


class Together(OneByOne):
    def __getitems__(self, indices: list[int]) -> Any:
        return [self[index] for index in indices]


class Exiting(Together):
    """A repeated index ends the run, even if the caller catches errors."""

    def __getitems__(self, indices: list[int]) -> Any:
        if len(set(indices)) < len(indices):
            raise SystemExit("an index is repeated")
        return super().__getitems__(indices)


class Refusing(Together):
    def __getitems__(self, indices: list[int]) -> Any:
        if len(set(indices)) < len(indices):
            raise TypeError("Indexing elements must be in increasing order")
        return super().__getitems__(indices)


class RefusingBatches(Refusing):
    def __getitems__(self, indices: list[int]) -> Any:
        return default_collate(super().__getitems__(indices))


class RefusingNamedBatches(RefusingBatches):
    def __getitems__(self, indices: list[int]) -> Any:
        features, labels = super().__getitems__(indices)
        return {"features": features, "labels": labels, "names": [str(index) for index in indices]}


def drop_names(batch: Any) -> Any:
    assert batch["labels"].tolist() == [LABELS[int(name)] for name in batch["names"]]
    return batch["features"], batch["labels"]


def keep_batch(batch: Any) -> Any:
    return batch


def double_in_place(samples: list) -> Any:
    for features, _ in samples:
        features *= 2
    return default_collate(samples)


def train(dataset: str, noise: float = 0.0, collate_fn: str | None = None) -> torch.Tensor:
    chosen = ["problem=custom", "problem.model={_target_:torch.nn.Linear,in_features:4,out_features:3}"]
    chosen += [f"problem.dataset={{_target_:{__name__}.{dataset},noise:{noise}}}", "problem.minibatch_size=4"]
    chosen += ["problem.loss=torch.nn.CrossEntropyLoss", "algorithm=all_reduce", "hardware=sim_ethernet"]
    chosen += ["hardware.num_workers=2", "budget.epochs=8"]
    if collate_fn:
        chosen.append(f"problem.collate_fn={__name__}.{collate_fn}")
    done = execution(*chosen, "budget.observations=1", "tracking=none")
    assert done.failure is None
    return done.observations[-1].parameters


@pytest.mark.parametrize("collate_fn", [None, "double_in_place"])
def test_each_index_is_read_once_and_the_weights_stay(collate_fn: str | None) -> None:
    assert torch.equal(train("Exiting", collate_fn=collate_fn), train("OneByOne", collate_fn=collate_fn))


@pytest.mark.parametrize(
    ("dataset", "collate_fn"), [("RefusingBatches", "keep_batch"), ("RefusingNamedBatches", "drop_names")]
)
def test_a_dataset_may_return_finished_batches(dataset: str, collate_fn: str) -> None:
    assert torch.equal(train(dataset, collate_fn=collate_fn), train("OneByOne"))


def test_each_use_of_a_sample_is_augmented_unless_the_dataset_refuses_that() -> None:
    assert torch.equal(train("Together", noise=0.1), train("OneByOne", noise=0.1))
    assert train("Refusing", noise=0.1).isfinite().all()
