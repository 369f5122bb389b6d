"""The models of these tests are so small that one batch would hold all their samples."""

import pytest

from harness.problems.users.custom import evaluated_sets


@pytest.fixture(autouse=True)
def evaluate_in_minibatches(monkeypatch):
    monkeypatch.setattr(evaluated_sets, "EVALUATION_BYTES", 0)
