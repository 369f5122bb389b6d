"""The models of these tests are so small that one batch would hold all their samples."""

import pytest

from harness.problems.users.custom import supervised


@pytest.fixture(autouse=True)
def evaluate_in_minibatches(monkeypatch):
    monkeypatch.setattr(supervised, "EVALUATION_BYTES", 0)
