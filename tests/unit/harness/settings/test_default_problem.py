"""A command without a problem trains mnist1d, unless its algorithm or one of its settings needs another."""

import pytest

from harness.settings.composing import composed
from harness.settings.invocation import restored

REGRESSION = "logistic_regression"


def compose_problem(typed, config_dir=None):
    with restored():
        return composed(typed.split(), config_dir, as_hydra=True).hydra.runtime.choices.problem


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        ("algorithm=hogwild", "mnist1d"),
        ("algorithm=hogwild algorithm.locking=atomic", REGRESSION),
        ("algorithm=hogwild algorithm.locking=none", REGRESSION),  # like the other jobs of a sweep over the locks
        ("algorithm=hogwild algorithm.batch_size=1", REGRESSION),
        ("algorithm=hogwild algorithm.batch_size=16", "mnist1d"),
        ("algorithm=hogwild algorithm.precision=int8 problem=svm", "svm"),
        ("algorithm=sgd data=sharded_per_node", REGRESSION),
        ("algorithm=sgd data.order=permuted", REGRESSION),
        ("algorithm=svrg", REGRESSION),
        ("algorithm=ddp algorithm.batch_size=1", "mnist1d"),
        ("algorithm=ddp problem.l2=0.1", REGRESSION),
        ("algorithm=ddp problem.dtype=float64", "mnist1d"),
        ("algorithm=pipeline", "mnist1d"),
        ("algorithm=pipeline problem.test_fraction=0.5", "digits_mlp"),
    ],
)
def test_the_default_problem_follows_the_algorithm_and_the_typed_settings(typed, problem):
    assert compose_problem(typed) == problem


def test_an_option_has_the_default_problems_of_the_one_that_it_extends(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "algorithm").mkdir()
    (tmp_path / "algorithm/wild.yaml").write_text("defaults: [hogwild, _self_]\n")
    (tmp_path / "algorithm/reduced.yaml").write_text("defaults: [svrg, _self_]\n")
    assert compose_problem("algorithm=wild algorithm.layout=padded", tmp_path) == REGRESSION
    assert compose_problem("algorithm=reduced", tmp_path) == REGRESSION
