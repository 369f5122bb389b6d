"""MNIST-1D is the data of its authors, with random labels only in the training set."""

import numpy as np
import pytest
import torch
from composed import unchecked

from harness.problems.built_in.mnist1d_signals import generate_signals

# What `mnist1d.data.make_dataset()` of the authors' package, version 0.0.2.post1, returns.
FIRST_CLASSES = [2, 6, 4, 5, 6, 6, 6, 0, 3, 1, 6, 9]
FIRST_POINTS = [-0.33200566736939013, -0.4719103656557236, -0.778697076293495]
LAST_POINTS = [0.6598756470890784, 0.8777343497528006, 1.1931518368352758]
WEIGHTED_SUM = 445.7184519659723  # of all points, each times the cosine of its index


def test_the_published_size_gives_the_published_data():
    problem = unchecked("algorithm=sgd", "problem=mnist1d_published", "problem.dtype=float64").problem
    signals, classes = problem._all
    assert problem.labels[:12].tolist() == FIRST_CLASSES and torch.equal(problem.labels, classes[:4000])
    assert signals[0, 0, :3].tolist() == pytest.approx(FIRST_POINTS, abs=1e-12)
    assert signals[-1, 0, -3:].tolist() == pytest.approx(LAST_POINTS, abs=1e-12)
    assert signals.numpy().ravel() @ np.cos(np.arange(200_000)) == pytest.approx(WEIGHTED_SUM, abs=1e-9)


@pytest.mark.parametrize("size", [2, 37, 4097])
def test_any_size_is_standardised_and_balanced(size):
    signals, classes = generate_signals(size, seed=0)
    assert signals.shape == (size, 40) and (signals.mean(), signals.std()) == pytest.approx((0, 1))
    assert np.ptp(np.bincount(classes, minlength=10)) <= 1


def test_half_of_the_training_labels_are_drawn_at_random():
    problem = unchecked("algorithm=sgd", "problem=mnist1d", "problem.samples=2000", "problem.test_samples=10").problem
    wrong = (problem.labels != problem._all[1][:2000]).double().mean()
    assert float(wrong) == pytest.approx(0.5 * 0.9, abs=0.045)  # four standard errors
