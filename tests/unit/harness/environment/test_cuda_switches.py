"""`hardware.tf32` holds however the user's code has set torch's switches, and leaves them as they were."""

import pytest
import torch
from own_losses import problem_of

from harness.environment.cuda_switches import switched

BACKENDS = torch.backends
ON_GPU = BACKENDS.cuda.matmul, BACKENDS.cudnn.conv, BACKENDS.cudnn.rnn
HABITS = {
    "none": lambda: None,
    "general": lambda: setattr(BACKENDS, "fp32_precision", "tf32"),
    "general ieee": lambda: setattr(BACKENDS, "fp32_precision", "ieee"),
    "cudnn": lambda: setattr(BACKENDS.cudnn, "fp32_precision", "tf32"),
    "rnn": lambda: setattr(BACKENDS.cudnn.rnn, "fp32_precision", "ieee"),
    "high": lambda: torch.set_float32_matmul_precision("high"),
    "medium": lambda: torch.set_float32_matmul_precision("medium"),
}


@pytest.fixture(autouse=True)
def default_switches():
    yield
    torch.set_float32_matmul_precision("highest")
    BACKENDS.cudnn.allow_tf32 = True
    for switch in (BACKENDS, BACKENDS.cudnn, BACKENDS.cuda.matmul, BACKENDS.mkldnn.matmul):
        switch.fp32_precision = "none"


def read_precisions():
    return [switch.fp32_precision for switch in (*ON_GPU, BACKENDS.mkldnn.matmul)]


@pytest.mark.parametrize("tf32", [False, True])
@pytest.mark.parametrize("habit", HABITS)
def test_matmuls_convolutions_and_rnns_follow_the_setting(habit, tf32):
    HABITS[habit]()
    before = read_precisions()
    with switched(tf32):
        assert {switch.fp32_precision for switch in ON_GPU} == {"tf32" if tf32 else "ieee"}
        # Reading one of the older switches raises an error if it disagrees with the newer ones.
        assert BACKENDS.cuda.matmul.allow_tf32 == BACKENDS.cudnn.allow_tf32 == tf32
        assert torch.get_float32_matmul_precision() == ("high" if tf32 else "highest")
    assert read_precisions() == before
    if habit in ("high", "medium"):
        assert torch.get_float32_matmul_precision() == habit


@pytest.mark.parametrize(("tf32", "precision"), [(False, "ieee"), (None, "tf32")])
def test_the_constructor_of_a_model_overrules_only_the_default(monkeypatch, tf32, precision):
    def make_model():
        torch.set_float32_matmul_precision("high")
        return torch.nn.Linear(2, 2)

    monkeypatch.setattr("own_losses.make_model", make_model, raising=False)
    problem = problem_of("own_losses.make_model", [(torch.zeros(2), 0)] * 4, torch.nn.CrossEntropyLoss())
    with switched(tf32):
        problem.build_model(torch.device("cpu"), 0)
        assert BACKENDS.cuda.matmul.fp32_precision == precision
