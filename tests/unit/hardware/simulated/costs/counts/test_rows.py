"""Operators on slices and broadcast tensors pay for each row."""

import pytest
import torch

from hardware.simulated.costs.compute import Roofline

CORE = Roofline(
    "none", False, {"float32": 1e30}, 1e30, 0.0, None, operator_row_s={"elementwise": 1.0, "_softmax": 10.0}
)
WHOLE, ROW, PLANE, NOTHING = torch.ones(5, 3, 8), torch.ones(8), torch.ones(3, 8), torch.ones(0)
SPARSE = PLANE.to_sparse()
CASES = {
    "whole tensors": (lambda: WHOLE * WHOLE, 1),
    "a number": (lambda: WHOLE * ROW[0], 1),
    "transposed alike": (lambda: WHOLE.mT + WHOLE.mT, 1),
    "every other number": (lambda: -WHOLE[..., ::2], 1),
    "halves of rows": (lambda: -WHOLE[..., :4], 15),
    "parts of planes": (lambda: WHOLE[:, :2].clone(), 5),
    "a broadcast row": (lambda: WHOLE * ROW, 15),
    "a broadcast plane": (lambda: WHOLE * PLANE, 5),
    "a transposed copy": (lambda: WHOLE.mT.contiguous(), 40),
    "joined in front": (lambda: torch.cat([WHOLE, NOTHING, WHOLE]), 2),
    "joined behind": (lambda: torch.cat([WHOLE, WHOLE], -1), 30),
    "stacked": (lambda: torch.stack([WHOLE, WHOLE], 1), 10),
    "no numbers": (lambda: -NOTHING, 0),
    "sparse": (lambda: -SPARSE, 0),
    "a cost of its own": (lambda: WHOLE.softmax(-1), 150),
    "no cost": (lambda: WHOLE.sum(-1), 0),
}


@pytest.mark.parametrize("case", CASES)
def test_operators_on_rows_are_charged_their_expected_time(case):
    (compute, expected_s), charged = CASES[case], []
    with CORE.watch(lambda launch_s, run_s: charged.append(run_s), lambda: None, lambda: False):
        compute()
    assert sum(charged) == pytest.approx(expected_s)
