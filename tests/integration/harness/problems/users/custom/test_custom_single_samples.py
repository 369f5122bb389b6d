"""No warm-up or evaluation fails a run with a batch that its training would never see."""

import pytest
import torch
from own_losses import SAMPLES, by_pytorch, problem_of
from own_models import by_twinclock, checked
from torch import nn
from torch.nn.functional import binary_cross_entropy_with_logits
from torch.utils.data import TensorDataset

from harness.errors import UserError

FEATURES = torch.randn(SAMPLES, 4, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
LABELS = (torch.arange(SAMPLES) % 2).double()
DATA = TensorDataset(FEATURES, LABELS)


def squeeze_scores(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    return binary_cross_entropy_with_logits(scores.squeeze(), labels)


@pytest.mark.parametrize("algorithm", ["all_reduce", "fsdp"])
def test_squeezed_scores_train_as_in_a_plain_loop(algorithm: str) -> None:
    model = nn.Linear(4, 1).double()
    trained = by_twinclock(problem_of(model, DATA, squeeze_scores), f"algorithm={algorithm}")
    torch.testing.assert_close(trained, by_pytorch(model, DATA, squeeze_scores))


def test_evaluation_leaves_no_single_sample_over() -> None:
    model = nn.Linear(4, 1).double()
    settings = {"minibatch_size": SAMPLES - 1, "collate_fn": "torch.utils.data.default_collate"}
    loss = problem_of(model, DATA, squeeze_scores, **settings).evaluate(model)["train/loss"]
    assert loss == pytest.approx(squeeze_scores(model(FEATURES), LABELS).item())


def test_training_on_single_samples_is_refused_with_the_cause() -> None:
    problem = problem_of(nn.Linear(4, 1).double(), DATA, squeeze_scores)
    with pytest.raises(UserError, match=r"algorithm\.batch_size must be at least 2.*squeeze"):
        checked(problem, "algorithm=all_reduce", "algorithm.batch_size=1")


def collate_pairs(samples: list) -> list[torch.Tensor]:
    assert len(samples) % 2 == 0
    return torch.utils.data.default_collate(samples)


@pytest.mark.parametrize(
    ("settings", "replicas"),
    [("all_reduce", 2), pytest.param("pipeline algorithm.micro_batches=2", 1, marks=pytest.mark.slow)],
)
def test_a_collate_fn_may_need_pairs(settings: str, replicas: int) -> None:
    model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 1)).double()
    problem = problem_of(model, DATA, squeeze_scores, collate_fn=f"{__name__}.collate_pairs")
    trained = by_twinclock(problem, *f"algorithm={settings}".split(), replicas=replicas)
    torch.testing.assert_close(trained, by_pytorch(model, DATA, squeeze_scores))
    torch.testing.assert_close(problem.labels, LABELS)


def drop_odd_sample(samples: list) -> list[torch.Tensor]:
    return [part[: len(samples) // 2 * 2] for part in torch.utils.data.default_collate(samples)]


def test_batches_have_one_shape_if_a_collate_fn_drops_an_odd_sample() -> None:
    problem = problem_of(nn.Linear(4, 1).double(), DATA, squeeze_scores, collate_fn=f"{__name__}.drop_odd_sample")
    plain = problem_of(nn.Linear(4, 1).double(), DATA, squeeze_scores)
    assert problem.layout(torch.arange(4)) == plain.layout(torch.arange(4))


@pytest.mark.parametrize("is_constant", [False, True])
def test_a_note_says_that_a_sum_over_a_constant_grows_with_the_set(is_constant: bool) -> None:
    def divided(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return (scores[:, 0] - labels).square().sum() / (64 if is_constant else len(labels))

    assert ("grows with the number" in str(problem_of(nn.Linear(4, 1), DATA, divided).notices())) == is_constant
