"""DDP and FSDP refuse the reentrant checkpoints on which torch fails, and train the others as a plain loop does."""

from functools import partial

import pytest
import torch
from own_losses import by_pytorch, padded, problem_of, tokens
from own_models import by_twinclock, checked
from torch import nn
from torch.utils.checkpoint import checkpoint

from harness.errors import UserError

pytestmark = pytest.mark.filterwarnings("ignore:None of the inputs have requires_grad")
reentrant = partial(checkpoint, use_reentrant=True)
USES = {
    "twice": lambda block, hidden: reentrant(block, hidden) * reentrant(block, 2 * hidden),
    "then_plain": lambda block, hidden: block(reentrant(block, hidden)),
    "after_plain": lambda block, hidden: block(hidden) * reentrant(block, 2 * hidden),
    "as_function": lambda block, hidden: reentrant(block.forward, reentrant(block.forward, hidden)),
    "once": reentrant,
    "not_reentrant": lambda block, hidden: block(checkpoint(block, hidden, use_reentrant=False)),
}


class Repeating(nn.Module):
    def __init__(self, use: str) -> None:
        super().__init__()
        self.use = use
        self.table = nn.Embedding(7, 4)
        self.block = nn.Linear(4, 4)
        self.head = nn.Linear(4, 4)

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        return self.head(USES[self.use](self.block, self.table(inputs)))


@pytest.mark.parametrize(("algorithm", "use"), [("fsdp", "twice"), ("fsdp", "then_plain"), ("ddp", "after_plain")])
def test_a_block_on_which_torch_fails_is_refused(algorithm: str, use: str) -> None:
    with pytest.raises(UserError, match=r"block\.weight.*use_reentrant=False"):
        checked(problem_of(Repeating(use), padded(), tokens), f"algorithm={algorithm}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "workers", "use"),
    [
        ("fsdp", 2, "after_plain"),
        ("fsdp", 2, "as_function"),
        ("fsdp", 2, "once"),
        ("fsdp", 2, "not_reentrant"),
        ("fsdp algorithm.min_block_parameters=100", 2, "twice"),
        ("ddp", 1, "twice"),
        ("ddp", 2, "once"),
        ("all_reduce", 2, "twice"),
    ],
)
def test_the_others_train_as_in_a_plain_loop(settings: str, workers: int, use: str) -> None:
    model = Repeating(use).double()
    trained = by_twinclock(problem_of(model, padded(), tokens), *f"algorithm={settings}".split(), workers=workers)
    torch.testing.assert_close(trained, by_pytorch(model, padded(), tokens))
