"""A problem has one baseline for an optimizer and a machine, whichever algorithm and number of workers a run has."""

import json
from dataclasses import replace
from itertools import product

import pytest
import torch
from composed import CONF, setup, unchecked
from rich.console import Console

from algorithms.parts.optimizers.built_in import Adam, PlainSGD
from algorithms.sgd import SGD
from harness.records.index import RunIndex
from harness.runner.baselines.origin import run_key
from harness.runner.baselines.search import find_references
from harness.runner.baselines.setups import keep_one_worker, make_baseline, make_matching_baseline
from harness.runner.baselines.size import keep_first_steps
from harness.runner.build import build_setup
from harness.runner.defaults.baseline import CONSTANT
from harness.runner.found_rates import FoundRates
from harness.runner.identity import describe_run
from harness.runner.run import execute_and_record
from harness.settings.composing import composed
from harness.terminal.progress import Progress

ALGORITHMS = sorted(file.stem for file in (CONF / "algorithm").glob("*.yaml"))
LOGISTIC = ["problem=logistic_regression", "problem.synthetic_samples=2000"]
USERS = ["problem=custom", "problem.model={_target_:torch.nn.Linear,in_features:4,out_features:3}"]
USERS += [f"problem.dataset={{_target_:{__name__}.load_rows}}", "problem.loss={_target_:torch.nn.CrossEntropyLoss}"]
MNIST1D = ["problem=mnist1d", "problem.samples=2000", "problem.test_samples=10", "problem.channels=4"]
MNIST1D += ["problem.recipe.epochs=1.3"]
WORDS = ["problem=word2vec", "problem.synthetic_tokens=20000", "problem.recipe.epochs=1.2"]
# Each case has the settings of a run, and its baseline's learning rate, batch size and epochs.
CASES = {
    "kernel": ([*LOGISTIC, "hardware=sim_epyc"], 0.25, 1, 10.0),
    "kernel-real": ([*LOGISTIC, "hardware=cpu"], 0.25, 1, 10.0),
    "kernel-gpu": ([*LOGISTIC, "hardware=sim_dgx"], 128.0, 512, 10.0),
    "kernel-real-gpu": ([*LOGISTIC, "hardware=gpus"], 128.0, 512, 10.0),
    "no-recipe": (["problem=digits_mlp", "hardware=sim_ethernet"], 0.15, 16, 10.0),
    "recipe": ([*MNIST1D, "hardware=sim_dgx"], 0.055, 96, 1.3),
    "recipe-and-kernel": ([*WORDS, "hardware=sim_epyc"], 0.1, 1, 1.2),
    "recipe-and-kernel-gpu": ([*WORDS, "hardware=sim_dgx"], 500.0, 8192, 1.2),
    "users": ([*USERS, "hardware=cpu"], 0.1, 32, 10.0),
}


def load_rows():
    return torch.utils.data.TensorDataset(torch.eye(4).repeat(50, 1), torch.arange(200) % 4 % 3)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("case", CASES)
def test_all_algorithms_and_numbers_of_workers_have_one_baseline(case):
    check_one_baseline(case, product(ALGORITHMS, (2, 8, 64)))


@pytest.mark.parametrize("case", CASES)
def test_algorithms_with_other_defaults_have_one_baseline(case):
    check_one_baseline(case, [("all_reduce", 64), ("hogwild", 2), ("diloco", 64)])


def check_one_baseline(case, algorithms_and_workers):
    settings, learning_rate, batch_size, epochs = CASES[case]
    keys = set()
    for algorithm, num_workers in algorithms_and_workers:
        run = unchecked(f"algorithm={algorithm}", *settings, f"hardware.num_workers={num_workers}")
        if run.algorithm.compared_with != "sgd":
            continue
        baseline = make_baseline(run)
        optimizer = run.algorithm.known_settings.optimizer or PlainSGD(0.0)
        if optimizer != PlainSGD(0.0) and not baseline.algorithm.releases_gil(run.problem):
            assert (baseline.algorithm.optimizer, baseline.algorithm.batch_size) == (optimizer, batch_size), algorithm
            continue
        assert baseline.algorithm == SGD(learning_rate, batch_size, 1, PlainSGD(0.0), CONSTANT), algorithm
        assert baseline.epochs == epochs, algorithm
        # The dual method adds a regulariser to the problem, and a framework's fused kernels change a simulated GPU.
        has_other_kernels = getattr(run.hardware.known_settings.compute, "fused", False)
        if "problem.l2" not in run.suited and not has_other_kernels:
            keys.add(run_key(baseline))
    assert len(keys) == 1


@pytest.mark.parametrize(
    ("typed", "optimizer", "learning_rate", "batch_size", "epochs"),
    [
        ("algorithm=all_reduce algorithm.learning_rate=7", PlainSGD, 7, 512, 10),
        ("algorithm=all_reduce algorithm.batch_size=64", PlainSGD, 16, 64, 10),
        ("algorithm=all_reduce algorithm.batch_size=8192", PlainSGD, 1024, 8192, 20),
        ("algorithm=all_reduce algorithm.optimizer.weight_decay=0.1", PlainSGD, 128, 512, 10),
        ("algorithm=all_reduce algorithm/optimizer=adam", Adam, 0.3, 512, 10),
        ("algorithm=all_reduce problem.minibatch_learning_rate=7 budget.epochs=30", PlainSGD, 7, 512, 30),
        ("algorithm=diloco algorithm.learning_rate=4e-3", Adam, 4e-3, 512, 10),
        ("algorithm=diloco algorithm/optimizer=adamw", Adam, 0.3, 512, 10),
    ],
)
def test_what_a_user_types_reaches_the_baseline(typed, optimizer, learning_rate, batch_size, epochs):
    for num_workers in (2, 64):
        chosen = [*LOGISTIC, "hardware=sim_dgx", f"hardware.num_workers={num_workers}", *typed.split()]
        baseline = make_baseline(build_setup(composed(chosen, as_hydra=True)))
        sgd = baseline.algorithm
        assert type(sgd.optimizer) is optimizer
        assert (sgd.learning_rate, sgd.batch_size, baseline.epochs) == (learning_rate, batch_size, epochs)


def test_a_typed_schedule_and_clipping_reach_the_baseline():
    typed = ["algorithm/schedule=cosine", "algorithm.max_grad_norm=2"]
    run = setup("algorithm=diloco", "problem=digits_mlp", "hardware=sim_ethernet", *typed)
    sgd = make_baseline(run).algorithm
    assert (sgd.schedule, sgd.optimizer, sgd.max_grad_norm) == (run.algorithm.schedule, run.algorithm.optimizer, 2)


def test_a_budget_of_rounds_gives_the_baseline_their_samples():
    run = setup("algorithm=federated", "problem=digits_mlp", "hardware=sim_ethernet", "budget.rounds=3")
    budget = make_baseline(run).settings.budget
    assert (budget.epochs, budget.rounds) == (run.epochs, None)


def test_a_tuning_keeps_the_default_optimizer_of_an_algorithm():
    run = setup("algorithm=diloco", "problem=digits_mlp", "hardware=sim_ethernet")
    assert make_matching_baseline(run).algorithm.optimizer == run.algorithm.optimizer


@pytest.mark.parametrize(
    ("settings", "samples"),
    [
        ("algorithm=all_reduce problem=digits_mlp", 64 * 16),
        ("algorithm=all_reduce problem=digits_mlp algorithm/schedule=cosine", 64 * 16),
        ("algorithm=local_sgd problem=digits_mlp algorithm.period=50", 2 * 50 * 16),
        ("algorithm=hogwild problem=least_squares problem.samples=20000", 32 * 5000),
        ("algorithm=svrg problem=digits_mlp algorithm.batch_size=3 algorithm.inner_epochs=2", 2 * 3 * 480 * 3),
    ],
)
def test_the_run_on_one_worker_takes_a_few_steps_in_whole_periods(settings, samples):
    run = setup("hardware=sim_numa2", "budget.epochs=1000", *settings.split())
    first_steps = keep_first_steps(keep_one_worker(run))
    assert first_steps.epochs * run.problem.num_samples == pytest.approx(samples)
    assert first_steps.settings.budget.observations == 2 and first_steps.settings.target.level is None


def train(folder, *settings, found_rates=None):
    """Return the summary of a run, and those of all sequential baselines so far."""
    run = replace(setup("tracking=files", f"runs_dir={folder}", *settings), found_rates=found_rates)
    info = describe_run(run, {}, None)
    outcome = execute_and_record(run, info, [], folder / info.id, Progress(Console(quiet=True)))
    assert outcome.failure is None
    summaries = [json.loads(file.read_text()) for file in folder.glob("baselines/*/summary.json")]
    return outcome.summary, [summary for summary in summaries if summary["run/name"].startswith("sim-sgd")]


@pytest.mark.slow
def test_runs_until_the_target_share_their_baseline_whatever_their_length(tmp_path):
    until = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet"]
    until += ["budget.until_target=true", "budget.observations=2", "target.loss=2.0"]
    short, _ = train(tmp_path, *until, "hardware.num_workers=2")
    long, baselines = train(tmp_path, *until, "hardware.num_workers=6")
    assert long["progress/epoch"] > 2 * short["progress/epoch"]  # so their baselines have different limits
    assert len(baselines) == 1 and long["speedup/baseline_id"] == short["speedup/baseline_id"]


def test_a_run_goes_on_without_a_baseline_if_only_that_diverges_at_the_users_rate(tmp_path):
    server = ["algorithm=parameter_server", "problem=least_squares", "hardware=sim_dgx", "hardware.num_workers=2"]
    summary, _ = train(tmp_path, *server, "budget.steps=4", found_rates=FoundRates(0.01, baseline_rate=1e30))
    assert "problem.minibatch_learning_rate" in summary["speedup/baseline_limit"]
    assert "speedup/throughput" not in summary and "speedup/self" in summary


def test_the_run_on_one_worker_is_whole_if_its_scheduler_takes_fractions_of_it():
    scheduler = ["algorithm/schedule=torch", "algorithm.schedule.name=torch.optim.lr_scheduler.StepLR"]
    settings = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", *scheduler]
    assert keep_first_steps(keep_one_worker(setup(*settings, "+algorithm.schedule.options.step_size=10%"))) is None
    assert keep_first_steps(keep_one_worker(setup(*settings, "+algorithm.schedule.options.step_size=10"))) is not None


@pytest.mark.slow
def test_a_baseline_whose_default_budget_leaves_its_crossing_undecided_trains_for_longer(tmp_path):
    noisy = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2"]
    noisy += ["problem.dtype=float64", "problem.minibatch_learning_rate=0.9", "target.loss=0.3", "tracking=none"]
    run = setup(*noisy, "problem.training_hints.scaling.epochs=2", "budget.observations=2")
    baseline = find_references(run, RunIndex(tmp_path), Progress(Console(quiet=True))).baseline.summary
    assert 2 / 1.25 < baseline["stat/epochs_to_target"] < 2
    assert baseline["target/decided"] and baseline["progress/epoch"] == 3
