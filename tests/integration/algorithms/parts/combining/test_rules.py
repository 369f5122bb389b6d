"""Every algorithm that takes a rule steps along what NumPy and SciPy make of its updates, and pays for them."""

from dataclasses import dataclass, replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from composed import execution, options, setup
from own_models import ADAMW, Architecture, assert_equal, by_twinclock, checked, problem_of
from scipy.stats import trim_mean
from simulated_ranks import execute, results
from sparse_models import Mixed, make_problem

from algorithms.parts.combining import rules
from algorithms.parts.combining.combiner import Combiner
from algorithms.parts.combining.gathering import CombinedMessages
from harness.core.checkpoints.attempt import Attempt
from harness.errors import UserError
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from harness.runner.program.sparse_tables import explain_dense_gradients
from tests.integration.algorithms.test_algorithms_resume import assert_same, end_of, saved_and_resumed
from twinclock import Combining, Mean, Median, TrimmedMean

EXACT = {"rtol": 1e-11, "atol": 1e-13}  # float64 sums in another order
WORKER = SimpleNamespace(seed=0, sees_values=True)
JUDGES = {"median": lambda rows: np.median(rows, axis=0), "trimmed_mean": lambda rows: trim_mean(rows, 0.2, axis=0)}
SQUARES = "problem=least_squares problem.samples=60 problem.features=4 problem.condition=3.0 problem.dtype=float64"
SQUARES += " budget.observations=1 tracking=none hardware=sim_ethernet algorithm.learning_rate=0.1"
SERVER = "algorithm=parameter_server algorithm.consistency=synchronous"
FEDERATED = "algorithm=federated algorithm.participation=1.0 algorithm.local_epochs=2 algorithm.batch_size=0"
ALGORITHMS = {
    "all_reduce": "algorithm=all_reduce",
    "local_sgd": "algorithm=local_sgd algorithm.period=2",
    "server": f"{SERVER} hardware.stragglers={{0:3.0}}",
    "servers": f"{SERVER} algorithm.num_servers=2 algorithm.push_buckets=2",
    "federated": f"{FEDERATED} algorithm.num_clients=7",
}


class Noisy(Combining):
    """Depends on the order of rows, on the weights, on a norm, and on the generators of torch and NumPy."""

    def combine(self, updates, weights):
        updates[0] *= -0.5
        mean = weights @ updates.renorm(2, dim=0, maxnorm=1.0)
        return mean + 0.01 * (torch.randn_like(mean) + np.random.randn())


class GatheredMean(Mean):
    """The mean, computed as any other rule is."""


@dataclass(frozen=True)
class Wrapper(Combining):
    rule: Combining

    def combine(self, updates, weights):
        return self.rule.combine(updates, weights)


def choose(rule):
    return f"algorithm.combining._target_={__name__}.{rule.__name__}"


def train(words):
    done = execution(*words.split())
    assert done.failure is None, done.failure
    return done.observations[-1].parameters


@pytest.mark.parametrize("count", [1, 2, 5, 14])
def test_rules_equal_numpy_and_scipy(count, monkeypatch):
    monkeypatch.setattr(rules, "SORTED_COLUMNS", 4)
    rows = np.random.default_rng(count).normal(size=(count, 9))
    sizes = range(1, count + 1)
    expected = {Mean(): np.average(rows, axis=0, weights=sizes), Median(): np.median(rows, axis=0)}
    for fraction in (0.0, 0.2, 0.49):
        expected[TrimmedMean(fraction)] = trim_mean(rows, fraction, axis=0)
    for rule, vector in expected.items():
        np.testing.assert_allclose(Combiner(rule, WORKER).combine(torch.tensor(rows), sizes), vector, **EXACT)


def test_median_of_15_gaussians_has_153_percent_of_the_variance_of_their_mean():
    noise = torch.randn(15, 50_000, generator=torch.Generator().manual_seed(0))
    assert 15 * Combiner(Median(), WORKER).combine(noise).var() == pytest.approx(1.53, rel=0.03)  # 5 standard errors


def test_median_tolerates_nan_and_takes_complex_and_short_numbers():
    combiner = Combiner(Median(), WORKER)
    assert combiner.combine(torch.tensor([[1.0], [torch.nan], [2.0]])).tolist() == [2.0]
    assert combiner.combine(torch.tensor([[1 + 6j], [2 + 4j], [3 + 5j]])).tolist() == [2 + 5j]
    assert combiner.combine(torch.tensor([[256.0], [258.0]], dtype=torch.bfloat16)).tolist() == [257.0]


@pytest.mark.slow(
    except_for=["all_reduce-median", "servers-median", "federated-trimmed_mean"],
    all_cases=True,
)
@pytest.mark.parametrize("rule", JUDGES)
@pytest.mark.parametrize("name", ALGORITHMS)
def test_algorithm_follows_a_plain_loop(name, rule):
    words = f"{SQUARES} {ALGORITHMS[name]} algorithm/combining={rule} hardware.num_workers=5"
    words += " budget.rounds=2" if name == "federated" else " budget.epochs=1 algorithm.batch_size=3 data.order=storage"
    composed = setup(*words.split())
    matrix = composed.problem.matrix.numpy()
    labels = composed.problem.labels.numpy()
    if name == "federated":
        rounds = [[[part, part] for part in composed.algorithm.partition.split(composed.problem, 7, seed=0)]] * 2
    else:
        period = 2 if name == "local_sgd" else 1
        rounds = np.arange(60).reshape(-1, period, 5, 3).transpose(0, 2, 1, 3)  # (round, worker, step, sample)
    common = np.zeros(4)
    for workers in rounds:
        changes = []
        for batches in workers:
            weights = common.copy()
            for rows in batches:
                weights -= 0.1 * matrix[rows].T @ (matrix[rows] @ weights - labels[rows]) / len(rows)
            changes.append(common - weights)
        common -= JUDGES[rule](np.stack(changes))
    np.testing.assert_allclose(train(words), common, **EXACT)


@pytest.mark.slow
def test_median_raises_the_excess_loss_of_least_squares_by_the_ratio_of_variances():
    """With large batches the noise is nearly Gaussian, and 15 medians have 1.53 times the variance of the mean."""
    words = "algorithm=parameter_server algorithm.consistency=synchronous problem=least_squares problem.samples=48000"
    words += " problem.features=40 problem.condition=1.0 problem.dtype=float64 hardware=sim_ethernet tracking=none"
    words += " hardware/compute=fixed hardware.num_workers=15 algorithm.batch_size=16 algorithm.learning_rate=0.2"
    words += " budget.steps=200 budget.observations=40"
    problem = setup(*words.split()).problem
    best = torch.linalg.lstsq(problem.matrix, problem.labels).solution
    excess = []
    for rule in ("mean", "median"):
        settled = execution(*words.split(), f"algorithm/combining={rule}").observations[-25:]
        errors = torch.stack([observation.parameters - best for observation in settled])
        excess.append(float((errors @ problem.matrix.T).square().mean()))
    # A mean of 16 products of Gaussians has an excess kurtosis of 6 / 16, which raises its density at the median.
    expected = 1.53 / (1 + 6 / 16 / 8) ** 2
    assert excess[1] / excess[0] == pytest.approx(expected, rel=0.15)  # each is a mean of several hundred squares


@pytest.mark.slow
def test_federated_gives_a_rule_the_weights_of_its_mean():
    words = f"{SQUARES} {ALGORITHMS['federated']} budget.rounds=2"
    torch.testing.assert_close(train(f"{words} {choose(GatheredMean)}"), train(words), **EXACT)


@pytest.mark.slow(except_for=["server-sim_ethernet"], all_cases=True)
@pytest.mark.parametrize(("name", "hardware"), [("server", "sim_ethernet"), ("server", "cpu"), ("all_reduce", "cpu")])
def test_random_rule_gives_the_same_steps_on_any_rank_and_clock(name, hardware):
    words = f"{SQUARES} hardware.num_workers=2 algorithm.batch_size=5 budget.steps=4 {choose(Noisy)}"
    expected = train(f"{words} algorithm=all_reduce")
    other = f"{words} {ALGORITHMS[name]}".replace("sim_ethernet", hardware)
    torch.testing.assert_close(train(other), expected, **EXACT)


def test_workers_draw_the_same_new_numbers_in_each_step_and_keep_their_own_streams():
    def body(worker):
        before = torch.get_rng_state()
        combiner = Combiner(Noisy(), worker)
        drawn = torch.stack([combiner.combine(torch.zeros(2, 3)) for _ in range(2)])
        assert torch.equal(torch.get_rng_state(), before)
        return drawn

    first, second = results(body, 2)
    assert torch.equal(first, second) and not torch.equal(first[0], first[1])


@pytest.mark.slow(except_for=["federated"], all_cases=True)
@pytest.mark.parametrize("name", ["all_reduce", "local_sgd", "server", "federated"])
def test_random_rule_resumes_bit_for_bit(name, tmp_path):
    words = f"{SQUARES} {ALGORITHMS[name]} {choose(Noisy)} hardware.num_workers=3 algorithm/compression=sign"
    words += " budget.epochs=4 checkpoint.every_epochs=2 tracking=files"
    composed = setup(*words.split())
    assert_same(saved_and_resumed(composed, tmp_path)[1], end_of(composed, Attempt()))


@pytest.mark.slow(except_for=["none", "bins"], all_cases=True)
@pytest.mark.parametrize("name", options("algorithm/compression"))
def test_rule_gets_the_messages_that_the_mean_would(name):
    words = ["algorithm=all_reduce", *SQUARES.split(), f"algorithm/compression={name}"]
    compression = setup(*words).algorithm.compression
    if name == "power_sgd" or getattr(compression, "mean_over", "") == "senders":
        with pytest.raises(UserError, match=r"compression.* must .*algorithm/combining=mean"):
            setup(*words, "algorithm/combining=median")
        return
    shapes = [torch.Size([16, 9]), torch.Size([7])]

    def average(worker, is_rule):
        vectors = torch.randn(2, 151, dtype=torch.float64, generator=torch.Generator().manual_seed(worker.rank))
        averaging = compression.averaging_of(shapes, worker)
        if is_rule:
            averaging = CombinedMessages(Combiner(GatheredMean(), WORKER), compression, shapes, worker, None)
        for vector in vectors:
            averaging.average_(vector)
        return vectors

    tolerance = 4e-3 if name == "half" else 1e-12  # the mean sums in float16
    gathered = results(lambda worker: average(worker, True), 3)
    torch.testing.assert_close(gathered, results(lambda worker: average(worker, False), 3), rtol=0, atol=tolerance)


def test_gathering_takes_half_as_many_times_as_long_as_there_are_workers():
    """On rings, an all-gather sends P - 1 vectors over each link, and an all-reduce 2 (P - 1) / P of one."""
    compression = setup("algorithm=all_reduce", *SQUARES.split()).algorithm.compression
    vector = torch.zeros(240, dtype=torch.float64)

    def gather(worker):
        CombinedMessages(Combiner(Median(), WORKER), compression, [vector.shape], worker, None).average_(vector.clone())

    mean = execute(lambda worker: compression.averaging_of([vector.shape], worker).average_(vector.clone()), 6)
    assert execute(gather, 6).run_s / mean.run_s == pytest.approx(3, rel=0.02)  # latencies are 1.2 % of the mean's time


@pytest.mark.slow
def test_workers_skip_a_parameter_only_if_none_has_used_it():
    problem = problem_of(Architecture(unused=True, expert=True))
    expected = by_twinclock(problem, "algorithm=all_reduce", *ADAMW)
    assert_equal(by_twinclock(problem, "algorithm=all_reduce", *ADAMW, choose(GatheredMean)), expected)


def test_a_majority_of_marks_is_no_mark():
    marked = torch.tensor([[-0.0, -0.0], [-0.0, -0.0], [-0.0, -1.0]])
    assert Combiner(Median(), WORKER, keeps_marks=True).combine(marked).signbit().tolist() == [True, False]


@pytest.mark.slow
def test_median_of_shards_equals_that_of_whole_replicas():
    problem = problem_of(Architecture())
    words = "algorithm=local_sgd", "algorithm.period=2", "algorithm/combining=median"
    sharded = by_twinclock(problem, *words, "algorithm/inner=fsdp", "algorithm.inner.num_workers=2", workers=6)
    assert_equal(sharded, by_twinclock(problem, *words, workers=3))


@pytest.mark.slow
def test_a_rule_needs_dense_gradients():
    composed, _ = checked(make_problem(Mixed), "algorithm=all_reduce", "algorithm/combining=median")
    assert "algorithm/combining=mean" in explain_dense_gradients(composed)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("algorithm=parameter_server", r"algorithm.consistency must be synchronous .*got 'asynchronous'"),
        (f"{SERVER} algorithm.num_servers=2", r"algorithm.num_servers must be 1 .*is_elementwise, got 2"),
        ("algorithm=federated algorithm.num_clients=6 algorithm.control_variates=true", "variates must be false"),
        ("algorithm=local_sgd algorithm.group_size=2", r"algorithm.group_size must be 1 .*got 2"),
        pytest.param(
            "algorithm=local_sgd algorithm/inner=all_reduce",
            r"got Noisy.*use algorithm/inner=none",
            marks=pytest.mark.slow,
        ),
        ("algorithm=local_sgd algorithm/compression=power_sgd", r"got PowerSGD.*use algorithm/combining=mean"),
        (
            "algorithm=all_reduce algorithm/compression=float4 algorithm.compression.collective=all_to_all",
            r"collective must be all_gather .*got 'all_to_all'",
        ),
    ],
)
def test_combination_that_would_bypass_the_rule_is_refused(words, message):
    with pytest.raises(UserError, match=message):
        setup(*SQUARES.split(), "hardware.num_workers=4", *words.split(), choose(Noisy))


def test_mistakes_in_a_rule_are_refused():
    class Scalar(Combining):
        def combine(self, updates, weights):
            return updates.median()

    class Drawing(Noisy):
        is_elementwise = True

    class Changed(Median):
        combine = Noisy.combine

    with pytest.raises(UserError, match=r"Scalar.combine must return a tensor of shape \(3,\), got shape \(\)"):
        Combiner(Scalar(), WORKER).combine(torch.ones(2, 3))
    with pytest.raises(UserError, match=r"Drawing .*set is_elementwise = False"):
        Combiner(Drawing(), WORKER).combine(torch.ones(2, 3))
    assert GatheredMean.is_elementwise and not Changed.is_elementwise


def test_rule_that_drops_nothing_has_a_note():
    words = f"{SQUARES} {SERVER} algorithm/combining=trimmed_mean hardware.num_workers=5".split()
    assert not setup(*words).preflight.notes
    (note,) = setup(*words, "algorithm.consistency=backup_workers").preflight.notes
    assert "fraction=0.2 of 4 updates drops none" in note


def test_rules_without_settings_have_their_own_names_and_twins():
    composed = setup("algorithm=all_reduce", *SQUARES.split())
    runs = []
    for rule in (Mean(), Median(), Noisy(), Wrapper(Median()), Wrapper(Mean())):
        runs.append(describe_run(replace(composed, algorithm=replace(composed.algorithm, combining=rule)), {}, None))
    assert len({run.pair_id for run in runs}) == len({run.name for run in runs}) == 5


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("name", ["all_reduce", "local_sgd", "server"])
def test_prediction_charges_for_the_rule(name):
    words = f"{ALGORITHMS[name]} problem=transformer_8b problem.layers=1 problem.context=128 hardware=sim_dgx"
    steps_s = []
    for rule in ("mean", "median"):
        composed = setup(*words.split(), "hardware.num_workers=3", f"algorithm/combining={rule}")
        done = composed.machine.execute(make_program(composed), lambda samples: None)
        assert done.failure is None, done.failure
        steps_s.append(done.metrics["predicted/step_s"])
    assert steps_s[1] > steps_s[0]
