"""Synthetic data from the cache, and the evaluation of several models in one pass over them."""

from dataclasses import replace

import pytest
import torch
from composed import unchecked

from harness.core.contract.observation import Observation
from harness.data_files import kept
from harness.problems.built_in import generated, matrix_completion, sparse_linear
from harness.runner.evaluation.snapshots import Evaluator, evaluate_snapshots, join_snapshots

ROWS = ["problem.synthetic_samples=300", "problem.synthetic_features=40", "problem.synthetic_nonzeros_per_sample=9"]
RATINGS = ["problem.synthetic_users=30", "problem.synthetic_items=20", "problem.synthetic_ratings=200"]
PROBLEMS = {"rows": ["problem=logistic_regression", *ROWS], "ratings": ["problem=matrix_completion", *RATINGS]}
CHANGES = {
    "rows": [{"synthetic_label_noise": 0.2}, {"synthetic_popularity": "uniform"}],
    "ratings": [{"synthetic_noise": 0.1}, {"test_fraction": 0.3}],
}


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The folder of a cache that takes data of any size."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(kept, "_LEAST_GENERATED_BYTES", 0)
    return tmp_path / "twinclock" / "generated"


def read_data(problem, **changes):
    """Return all data of a new copy of the problem."""
    problem = replace(problem, **changes)
    if isinstance(problem, sparse_linear.SparseLinear):
        return [(rows.indptr, rows.indices, rows.values, labels) for rows, labels in problem._sets]
    return problem._sets


@pytest.mark.parametrize("name", PROBLEMS)
def test_data_are_generated_once_for_each_setting_and_load_with_the_same_bits(name, folder, monkeypatch):
    problem = unchecked(*PROBLEMS[name]).problem
    cases = [{}, {"seed": 1}, {"dtype": "float64"}, *CHANGES[name]]
    first = [read_data(problem, **changes) for changes in cases]
    assert len([*folder.iterdir()]) == len(cases)
    monkeypatch.delattr(sparse_linear, "sparse_rows")
    monkeypatch.delattr(matrix_completion, "low_rank_ratings")
    torch.testing.assert_close([read_data(problem, **changes, l2=0.5) for changes in cases], first, rtol=0, atol=0)


def test_a_changed_generator_does_not_get_the_earlier_data(folder, monkeypatch):
    problem = unchecked(*PROBLEMS["rows"]).problem
    read_data(problem)
    monkeypatch.setattr(generated, "_GENERATORS", generated._GENERATORS[1:])
    monkeypatch.setattr(generated, "_describe_generator", generated._describe_generator.__wrapped__)
    read_data(problem)
    assert len([*folder.iterdir()]) == 2


def test_generated_data_stay_within_their_limit_and_need_no_cache(folder, monkeypatch):
    problem = unchecked(*PROBLEMS["rows"]).problem
    expected = read_data(problem)
    size = sum(file.stat().st_size for file in folder.glob("*/*"))
    monkeypatch.setattr(kept, "_MOST_GENERATED_BYTES", int(2.5 * size))
    for seed in range(1, 5):
        read_data(problem, seed=seed)
    assert len([*folder.iterdir()]) == 2
    (folder / "file").write_text("no folder")
    monkeypatch.setenv("XDG_CACHE_HOME", str(folder / "file"))
    torch.testing.assert_close(read_data(problem), expected, rtol=0, atol=0)


@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.parametrize("members", [[None], [0, 1]])
def test_models_evaluated_in_one_pass_get_the_same_metrics_to_the_last_bit(dtype, members, monkeypatch):
    monkeypatch.setattr(sparse_linear, "_MANY_NONZEROS", 0)
    problem = unchecked(*PROBLEMS["rows"], "problem.l2=0.01", f"problem.dtype={dtype}").problem
    count = problem.models_per_pass + 5
    weights = torch.randn(count, 2, 40, dtype=getattr(torch, dtype), generator=torch.Generator().manual_seed(0))
    points = [
        [Observation(0.0, 0.0, number, number, weights[number, member or 0], member, number) for member in members]
        for number in range(count)
    ]
    expected = evaluate_snapshots(problem, 0, [join_snapshots(point)[0] for point in points])
    monkeypatch.delattr(sparse_linear.SparseRows, "margins")
    evaluator = Evaluator(problem, 0)
    for number, point in enumerate(points):
        evaluator.look_ahead(points[number:])
        assert evaluator.metrics(join_snapshots(point)[0]) == expected[number]


def test_an_ensemble_evaluated_in_one_pass_gets_the_same_metrics_to_the_last_bit(monkeypatch):
    problem = unchecked(*PROBLEMS["rows"], "problem.l2=0.01").problem
    ensemble = Observation(0.0, 0.0, 1, 1, torch.randn(4, 40, generator=torch.Generator().manual_seed(0)))
    expected = Evaluator(problem, 0).metrics(ensemble)
    monkeypatch.setattr(sparse_linear, "_MANY_NONZEROS", 0)
    monkeypatch.delattr(sparse_linear.SparseRows, "margins")
    assert Evaluator(problem, 0).metrics(ensemble) == expected
