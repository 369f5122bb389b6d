"""A problem's recipe gives every algorithm its defaults, and the baseline its settings."""

from dataclasses import dataclass

import pytest
import torch
from composed import execution, setup
from omegaconf import open_dict

from algorithms.parts.optimizers.built_in import Adam, PlainSGD
from harness.errors import UserError
from harness.runner.baselines.setups import make_baseline
from harness.runner.build import build_setup
from harness.runner.evaluation.missed_target import describe_high_rate
from harness.runner.identity import describe_run
from harness.settings.composing import composed
from twinclock import GradientAlgorithm, SharedModelAlgorithm

TINY = ["problem=mnist1d", "problem.samples=2000", "problem.test_samples=10", "problem.channels=4", "tracking=none"]
# The rate at a global batch B is then 0.4 / (1 + 300 / B).
TINY += ["problem.minibatch_size=100", "problem.minibatch_learning_rate=0.1", "problem.recipe.critical_batch=300"]
TINY += ["problem.recipe.epochs=1", "hardware=sim_ethernet", "hardware.num_workers=3"]
ADAM = ["problem.recipe.optimizer=adam", "problem.recipe.learning_rate=0.01", "problem.recipe.exponent=0.5"]


@pytest.mark.parametrize(
    ("settings", "batch_size", "learning_rate", "epochs"),
    [
        ("algorithm=sgd", 100, 0.1, 1.0),
        ("algorithm=all_reduce", 100, 0.2, 1.5),
        ("algorithm=gossip", 100, 0.2, 1.5),
        ("algorithm=fsdp", 100, 0.2, 1.5),
        ("algorithm=pipeline", 150, 0.133, 1.2),
        ("algorithm=parameter_server algorithm.consistency=synchronous", 100, 0.2, 1.5),
        ("algorithm=parameter_server", 100, 0.0667, 1.5),
        ("algorithm=hogwild hardware=sim_numa2", 100, 0.0667, 1.5),
        ("algorithm=gossip hardware.num_workers=30", 100, 0.221, 13.6),  # a ring averages about 3.7 batches
        ("algorithm=federated algorithm.num_clients=10 algorithm.participation=1", 100, 0.308, 3.3),
        ("algorithm=federated", 100, 0.16, 1.3),  # ten clients have 20 samples each
        ("algorithm=fedbuff", 100, 0.16, 1.3),
        ("algorithm=all_reduce +problem.recipe.largest_batch=150", 50, 0.133, 1.2),
        ("algorithm=all_reduce +problem.recipe.largest_batch=150 algorithm.batch_size=300", 300, 0.3, 3.0),
        ("algorithm=all_reduce algorithm.batch_size=300", 300, 0.3, 3.0),
        ("algorithm=all_reduce algorithm.linear_scaling=true", 100, 0.1, 1.5),
        ("algorithm=all_reduce algorithm.learning_rate=0.7 budget.epochs=4", 100, 0.7, 4.0),
        ("algorithm=diloco", 100, 0.004, 1.5),
    ],
)
def test_defaults_follow_the_global_batch(settings, batch_size, learning_rate, epochs):
    run = setup(*TINY, *settings.split())
    assert (run.algorithm.batch_size, run.algorithm.learning_rate, run.epochs) == (batch_size, learning_rate, epochs)


MEASURED = ["+problem.recipe.batch_size=100", "+problem.recipe.tuned_rates=[[100,0.1],[400,0.4],[1600,0.4]]"]


@pytest.mark.parametrize(
    ("settings", "learning_rate", "epochs"),
    [
        ("algorithm=all_reduce hardware.num_workers=2", 0.2, 1.3),
        ("algorithm=all_reduce hardware.num_workers=16", 0.4, 4.8),
        ("algorithm=all_reduce hardware.num_workers=32", 0.4, 9.5),  # the steps fall no further, like the rate
        ("algorithm=all_reduce hardware.num_workers=2 problem.minibatch_size=200", 0.4, 1.8),
        ("algorithm=parameter_server hardware.num_workers=4", 0.1, 1.8),
    ],
)
def test_measured_rates_take_the_place_of_the_formula(settings, learning_rate, epochs):
    run = setup(*TINY, *MEASURED, *settings.split(), "problem.recipe.learning_rate=0.1")
    assert (run.algorithm.learning_rate, run.epochs) == (learning_rate, epochs)
    baseline = make_baseline(run)
    assert (baseline.algorithm.batch_size, baseline.algorithm.learning_rate, baseline.epochs) == (100, 0.1, 1.0)


@pytest.mark.parametrize(
    ("settings", "learning_rate", "epochs"),
    [
        ("algorithm=all_reduce", 0.4, 1.8),
        ("algorithm=parameter_server", 0.01, 3.5),
        ("algorithm=local_sgd", 0.15, 3.5),
        ("algorithm=local_sgd algorithm.batch_size=200", 0.2, 5.5),  # the rate of the worker's own batch is safe
    ],
)
def test_a_recipe_may_give_stale_and_local_steps_a_lower_rate_and_more_epochs(settings, learning_rate, epochs):
    margins = "+problem.recipe={stale_share:0.1,highest_local_rate:0.15,untuned_epochs_factor:2}"
    run = setup(*TINY, *MEASURED, margins, "hardware.num_workers=4", *settings.split())
    assert (run.algorithm.learning_rate, run.epochs) == (learning_rate, epochs)


@pytest.mark.parametrize("rates", ["[]", "[[400,0.4],[100,0.1]]", "[[100,0.1,3]]", "[[100,0]]"])
def test_rates_that_are_no_table_are_refused(rates):
    with pytest.raises(UserError, match=r"problem\.recipe\.tuned_rates"):
        setup(*TINY, f"+problem.recipe.tuned_rates={rates}")


def test_the_rate_of_one_class_of_torch_is_not_given_to_another():
    recipe = ["problem.recipe.optimizer=torch", "+problem.recipe.optimizer_settings={name:torch.optim.Adamax}"]
    command = [*TINY, *recipe, "problem.recipe.learning_rate=0.07", "algorithm=all_reduce", "hardware.num_workers=1"]
    assert setup(*command).algorithm.learning_rate == 0.07
    other = setup(*command, "algorithm/optimizer=torch", "algorithm.optimizer.name=torch.optim.NAdam")
    assert other.algorithm.learning_rate == 0.1  # the problem's typed rate
    assert make_baseline(other).algorithm.optimizer.name == "torch.optim.NAdam"


@pytest.mark.parametrize("settings", ["algorithm=all_reduce algorithm.learning_rate=0.7", "algorithm=pipeline"])
def test_the_baseline_is_the_recipes_sequential_run(settings):
    best = make_baseline(setup(*TINY, *settings.split())).algorithm
    assert (best.batch_size, best.learning_rate, best.optimizer) == (100, 0.1, PlainSGD(0.0))


def test_a_problem_with_a_kernel_keeps_it_for_its_baseline():
    run = setup("algorithm=hogwild", "problem=word2vec", "problem.synthetic_tokens=20000", "hardware=sim_cpu")
    assert make_baseline(run).algorithm.batch_size == run.algorithm.batch_size == 1


def test_the_recipes_optimizer_replaces_plain_sgd_unless_that_is_chosen():
    run = setup(*TINY, *ADAM, "algorithm=all_reduce", "algorithm.optimizer.weight_decay=0.5")
    assert isinstance(run.algorithm.optimizer, Adam) and run.algorithm.optimizer.weight_decay == 0.5
    assert (run.algorithm.learning_rate, make_baseline(run).algorithm.learning_rate) == (0.0141, 0.01)
    chosen = setup(*TINY, *ADAM, "algorithm=all_reduce", "algorithm/optimizer=sgd")
    assert (chosen.algorithm.optimizer, chosen.algorithm.learning_rate) == (PlainSGD(0.0), 0.2)
    assert isinstance(make_baseline(chosen).algorithm.optimizer, Adam)


def test_a_rate_that_the_recipe_gives_to_adam_is_not_called_one_for_sgd():
    command = [*TINY, *ADAM, "problem.recipe.learning_rate=0.02", "algorithm=all_reduce"]
    assert not describe_high_rate(setup(*command))
    advice = describe_high_rate(setup(*command, "algorithm.learning_rate=0.5"))
    assert advice.endswith("try algorithm.learning_rate=0.02")


def test_the_baseline_of_the_scaling_study_is_the_same_for_all_algorithms_and_workers():
    small = ["experiment=scaling", "problem.samples=3000", "problem.test_samples=10"]
    runs = [setup(*small, *more.split()) for more in ("seed=0", "algorithm=gossip hardware.num_workers=4")]
    runs += [setup(*small, other) for other in ("algorithm=federated", "algorithm/optimizer=adam")]
    assert [run.algorithm.batch_size for run in runs[:2]] == [32, 512]
    (baseline,) = {repr(make_baseline(run).algorithm) for run in runs}
    assert "batch_size=512" in baseline and "beta1=0.7" in baseline


def test_the_name_of_a_run_says_that_the_scaling_study_has_made_its_server_synchronous():
    small = ["experiment=scaling", "problem.samples=3000", "problem.test_samples=10"]
    name = describe_run(setup(*small, "algorithm=parameter_server"), {}, None).name
    assert name.startswith("sim-parameter_server(consistency=synchronous)-")


def test_fsdp_gathers_small_blocks_together_with_the_same_result():
    run = [*TINY, "algorithm=fsdp", "problem.dtype=float64", "budget.steps=2", "budget.observations=1"]
    together = execution(*run)
    apart = execution(*run, "algorithm.min_block_parameters=1")
    torch.testing.assert_close(together.observations[-1].parameters, apart.observations[-1].parameters)
    assert together.observations[-1].time_s < apart.observations[-1].time_s / 2


@dataclass(frozen=True)
class OwnHogwild(SharedModelAlgorithm, GradientAlgorithm):
    def train(self, worker, problem):
        raise NotImplementedError


def test_a_users_algorithm_on_a_shared_model_gets_the_rate_of_hogwild():
    config = composed([*TINY, "algorithm=hogwild", "hardware=sim_numa2"], as_hydra=True)
    config.algorithm._target_ = f"{__name__}.OwnHogwild"
    with open_dict(config):
        del config.algorithm.optimizer  # this class has none
    config.algorithm.batch_size = "${problem.minibatch_size}"
    config.algorithm.learning_rate = "${problem.minibatch_learning_rate}"
    assert build_setup(config).algorithm.learning_rate == 0.0667


OWN_OPTIMIZERS = {
    "plain": "_target_: torch.optim.Adadelta\neps: 0.1",
    "extending": "defaults: [plain, _self_]\n_partial_: true",
    "interpolating": "_target_: torch.optim.Adadelta\neps: 0.1\nrho: ${problem.minibatch_learning_rate}",
}


@pytest.mark.parametrize("option", OWN_OPTIMIZERS)
def test_a_recipe_may_name_a_users_file_with_a_class_of_torch(option, tmp_path):
    (tmp_path / "algorithm/optimizer").mkdir(parents=True)
    for name, text in OWN_OPTIMIZERS.items():
        (tmp_path / f"algorithm/optimizer/{name}.yaml").write_text(text)
    command = [*TINY, f"hydra.searchpath=[file://{tmp_path}]", "algorithm=all_reduce"]
    command += [f"problem.recipe.optimizer={option}", "+problem.recipe.optimizer_settings={rho:0.5}"]
    run = setup(*command)
    for optimizer in (run.algorithm.optimizer, make_baseline(run).algorithm.optimizer):
        assert (optimizer.name, optimizer.options) == ("torch.optim.Adadelta", {"eps": 0.1, "rho": 0.5})
