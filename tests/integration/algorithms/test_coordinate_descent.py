"""Coordinate descent ends where liblinear does."""

from functools import cache

import numpy as np
import pytest
import scipy.sparse as sp
import torch
from composed import setup
from simulated_ranks import results, shared_memory
from sklearn.linear_model import LogisticRegression
from sklearn.svm import LinearSVC

from algorithms.coordinate_descent import features_of
from hardware.simulated.costs.compute import Roofline
from harness.environment.system import allowed_cpus
from harness.errors import UserError
from harness.kernels.coordinate_descent import DualKernel, logistic_dual
from harness.kernels.sparse_linear import LOGISTIC, SparseLinearKernel
from harness.problems.built_in.synthetic import sparse_rows
from harness.runner.evaluation.snapshots import evaluate_snapshots
from harness.runner.program.making import make_program

L2 = 0.01
ROWS = [
    "problem.dtype=float64",
    "problem.synthetic_samples=400",
    "problem.synthetic_features=60",
    "problem.synthetic_nonzeros_per_sample=10",
    "problem.test_fraction=0",
    f"problem.l2={L2}",
    "tracking=none",
    "budget.observations=1",
]
LOSSES = {
    "logistic": ["problem=logistic_regression"],
    "hinge": ["problem=svm"],
    "squared hinge": ["problem=svm", "problem.squared=true"],
}
DUAL, PRIMAL = "algorithm=dual_coordinate_descent", "algorithm=coordinate_descent"
METHODS = [*((DUAL, loss) for loss in LOSSES), *((PRIMAL, loss) for loss in LOSSES if loss != "hinge")]
FOUR = pytest.mark.skipif(len(allowed_cpus()) < 4, reason="needs 4 cores")


def value(problem, weights):
    model = problem.build_model(torch.device("cpu"), 0)
    torch.nn.utils.vector_to_parameters(torch.as_tensor(weights), model.parameters())
    return problem.evaluate(model)["train/loss"]


@cache
def liblinear(loss):
    """The objective where liblinear ends."""
    problem = setup(DUAL, *LOSSES[loss], *ROWS).problem
    rows, labels = problem.rows, problem.labels.numpy()
    matrix = sp.csr_matrix((rows.values.numpy(), rows.indices.numpy(), rows.indptr.numpy()))
    same = {"fit_intercept": False, "tol": 1e-10, "max_iter": 10**6, "random_state": 0}
    if loss == "logistic":
        with pytest.warns(FutureWarning, match="'liblinear' was deprecated"):
            fitted = LogisticRegression(solver="liblinear", alpha=len(rows) * L2, **same).fit(matrix, labels)
    else:
        fitted = LinearSVC(loss=loss.replace(" ", "_"), dual=True, C=1 / (len(rows) * L2), **same).fit(matrix, labels)
    return value(problem, fitted.coef_[0])


def relative_gap(loss, *overrides):
    composed = setup(*LOSSES[loss], *ROWS, *overrides)
    execution = composed.hardware.execute(make_program(composed), lambda samples: None)
    assert execution.failure is None
    (last,) = evaluate_snapshots(composed.problem, 0, execution.observations)
    return last["train/loss"] / liblinear(loss) - 1


@pytest.mark.parametrize(("algorithm", "loss"), METHODS)
def test_one_worker_reaches_the_optimum_of_liblinear(algorithm, loss):
    gap = relative_gap(loss, algorithm, "hardware=cpu", "hardware.num_workers=1", "budget.epochs=400")
    assert abs(gap) < 1e-8, gap


@pytest.mark.slow(
    except_for=[
        "algorithm=coordinate_descent-logistic-per_coordinate-sim_numa2-4",
        "algorithm=dual_coordinate_descent-hinge-atomic-cpu-4",
    ]
)
@pytest.mark.parametrize(
    ("algorithm", "loss", "locking", "hardware", "workers"),
    [
        (DUAL, "hinge", "atomic", "cpu", 2),
        (DUAL, "hinge", "per_coordinate", "sim_numa2", 4),
        (DUAL, "logistic", "per_coordinate", "cpu", 2),
        (DUAL, "logistic", "atomic", "sim_numa2", 2),
        (PRIMAL, "logistic", "atomic", "cpu", 2),
        (PRIMAL, "logistic", "per_coordinate", "sim_numa2", 4),
        pytest.param(DUAL, "hinge", "atomic", "cpu", 4, marks=FOUR),
    ],
)
def test_workers_without_lost_updates_reach_the_optimum(algorithm, loss, locking, hardware, workers):
    options = [f"hardware={hardware}", f"hardware.num_workers={workers}", f"algorithm.locking={locking}"]
    epochs = 2000 if hardware == "cpu" else 200  # a thread may sleep for 10 ms, with what it read 100 epochs ago
    gap = relative_gap(loss, algorithm, *options, f"budget.epochs={epochs}")
    assert abs(gap) < 1e-6, gap


@pytest.mark.slow(except_for=["replica_per_worker"])
@pytest.mark.parametrize("sharing", ["replica_per_worker", "hot_replica"])
def test_replicas_reach_the_optimum(sharing):
    """Deltas of 20 samples are small beside the 400 that share a model, so that their sum does not overshoot."""
    options = ["hardware=sim_numa2", "hardware.num_workers=2", f"algorithm.sharing={sharing}"]
    options += ["algorithm.merge_every=20", "algorithm.hot_coordinates=5", "budget.epochs=30"]
    assert abs(relative_gap("logistic", DUAL, *options)) < 1e-6


@pytest.mark.parametrize(("old", "margin", "quadratic"), [(0.0, 0.3, 2.0), (1.0, -900.0, 1e-3), (0.7, 40.0, 1e6)])
def test_the_logistic_dual_step_ends_where_the_derivative_is_zero(old, margin, quadratic):
    """b solves b = sigmoid(-margin - quadratic (b - old)), in float64 to a few roundings of its argument."""
    best = logistic_dual(old, margin, quadratic)
    assert 0.0 <= best <= 1.0
    argument = -margin - quadratic * (best - old)
    rounding = 4e-16 * (abs(margin) + quadratic)  # of the argument, whose slope is at most 1/4 in b
    assert abs(best - 1 / (1 + np.exp(-np.clip(argument, -700, 700)))) < max(rounding, 1e-15)


def test_a_dual_step_matches_the_formula():
    problem = setup(DUAL, *LOSSES["hinge"], *ROWS).problem
    rows, labels, count = problem.rows, problem.labels, problem.num_samples
    dual, weights = torch.zeros(count, dtype=torch.float64), torch.zeros(rows.num_features, dtype=torch.float64)
    DualKernel(problem.kernel, dual)(weights, torch.tensor([3, 7, 3], dtype=torch.int32), 0.5)
    expected, a = torch.zeros_like(weights), torch.zeros_like(dual)
    for i in (3, 7, 3):
        x = torch.zeros_like(weights)
        part = slice(int(rows.indptr[i]), int(rows.indptr[i + 1]))
        x[rows.indices[part].long()] = rows.values[part]
        best = (a[i] + (1 - labels[i] * (x @ expected)) * L2 * count / (x @ x)).clamp(0, 1)
        change = 0.5 * (best - a[i])
        expected, a[i] = expected + change * labels[i] * x / (L2 * count), a[i] + change
    torch.testing.assert_close(weights, expected, rtol=1e-12, atol=1e-15)
    torch.testing.assert_close(dual, a, rtol=1e-12, atol=1e-15)
    assert 0 < a[3] < 1


def test_features_are_spread_evenly_over_samples():
    for num_samples, num_features in ((7, 3), (3, 7), (5, 5), (4, 1)):
        samples = torch.randperm(num_samples, dtype=torch.int32)
        parts = [
            features_of(samples[:2], num_samples, num_features),
            features_of(samples[2:], num_samples, num_features),
        ]
        assert sorted(torch.cat(parts).tolist()) == list(range(num_features))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ([DUAL, "problem.l2=0"], r"problem.l2.*algorithm=dual_coordinate_descent"),
        ([DUAL, "problem=digits_mlp"], "linear model"),
        ([DUAL, "algorithm.batch_size=2"], "algorithm.batch_size must be 1"),
        ([DUAL, "algorithm.learning_rate=1.5"], r"algorithm.learning_rate"),
        ([DUAL, "algorithm.precision=int8"], "algorithm.precision"),
        (
            [DUAL, "algorithm.merge=average", "algorithm.sharing=replica_per_worker"],
            "algorithm.merge.*delta_sum",
        ),
        ([PRIMAL, "problem=digits_mlp"], "or `problem=svm problem.squared=true`, or"),
        ([PRIMAL, "problem=svm"], "algorithm=coordinate_descent.*smooth"),
        ([PRIMAL, "algorithm.sharing=replica_per_worker"], "algorithm.sharing"),
    ],
)
def test_unsupported_settings_are_refused(options, message):
    problem = [] if any(option.startswith("problem=") for option in options) else LOSSES["logistic"]
    rows = [] if "problem=digits_mlp" in options else ROWS
    with pytest.raises(UserError, match=message):
        setup(*problem, *rows, *options)


@pytest.mark.parametrize("shared", [True, False])
def test_the_logistic_dual_root_search_is_charged_per_sample(shared):
    """By itself, on a model of its own or on one that could be shared, where no line travels."""
    rows, labels = sparse_rows(30, 20, 5, 0.1, seed=0)
    kernel = DualKernel(SparseLinearKernel(rows, labels, LOGISTIC, 0.1), torch.zeros_like(labels))
    compute = Roofline("none", False, {"float64": 1e30}, 1e30, 0.0, 1e-9)

    def body(worker):
        weights = torch.zeros(20, dtype=torch.float64)
        before_s = worker.clock.now()
        worker.kernels.run(
            kernel, worker.memory.shared("w", weights) if shared else weights, torch.arange(30).int(), 1.0
        )
        return worker.clock.now() - before_s

    (time_s,) = results(body, 1, memory=shared_memory(), compute=compute)
    own_s = 1e-9 * (kernel.relative_sample_cost * 30 + kernel.relative_cost * len(rows.indices))
    assert kernel.relative_sample_cost > 0
    assert time_s == pytest.approx(own_s, rel=1e-9)
