"""A problem's rate for an optimizer holds for every algorithm with that optimizer."""

import pytest
import torch
from composed import CONF, unchecked

from harness.commands.tune.cases import rows_of
from harness.settings.options import plain

SIMULATED = ["hardware=sim_ethernet", "hardware.num_workers=4"]
USERS = ["problem=custom", "problem.model={_target_:torch.nn.Linear,in_features:4,out_features:3}"]
USERS += [f"problem.dataset={{_target_:{__name__}.load_rows}}", "problem.loss={_target_:torch.nn.CrossEntropyLoss}"]
USERS_RATES = [*USERS, "problem.learning_rate=0.03", "problem.minibatch_learning_rate=0.2"]
USERS_RATES += ["hardware=sim_numa2", "hardware.num_workers=1"]
FINE_TUNING = ["problem=huggingface", "problem.path=a.txt"]
RECIPE = "+problem.recipe={_target_:harness.problems.recipe.Recipe,optimizer:adamw,learning_rate:0.02,exponent:0.5,"
RECIPE += "critical_batch:64,epochs:1}"


def load_rows():
    return torch.utils.data.TensorDataset(torch.eye(4).repeat(50, 1), torch.arange(200) % 4 % 3)


def list_numbers():
    """Return the rate of each algorithm whose file has a number for it. Coordinate descent has no optimizer."""
    numbers = {}
    for file in sorted((CONF / "algorithm").glob("*.yaml")):
        settings = plain(file)
        if "coordinate_descent" not in file.stem and isinstance(settings.get("learning_rate"), float):
            numbers[file.stem] = settings["learning_rate"]
    return numbers


def find_rate(*overrides):
    return unchecked(*SIMULATED, *overrides).algorithm.learning_rate


@pytest.mark.parametrize(("algorithm", "number"), list_numbers().items())
def test_an_algorithms_number_holds_only_on_the_built_in_problems(algorithm, number):
    assert find_rate(f"algorithm={algorithm}", "problem=digits_mlp") == number
    assert find_rate(f"algorithm={algorithm}", *FINE_TUNING) == 1e-4
    assert find_rate(f"algorithm={algorithm}", *USERS, "problem.minibatch_learning_rate=3e-4") == 3e-4


@pytest.mark.parametrize(
    ("algorithm", "optimizer", "settings"),
    [("sparseloco", "adamw", []), ("demo", "sign", []), ("diloco", "sgd", []), ("diloco", "adamw", [RECIPE])],
    ids=["usual", "usual-for-sign", "sgd", "recipe"],
)
def test_on_a_users_problem_the_rate_is_that_of_local_sgd_with_the_same_optimizer(algorithm, optimizer, settings):
    chosen = [*USERS, f"algorithm/optimizer={optimizer}", *settings]
    rate = find_rate(f"algorithm={algorithm}", *chosen)
    assert rate == find_rate("algorithm=local_sgd", *chosen) != list_numbers()[algorithm]


def test_a_users_rate_for_sgd_does_not_reach_the_adam_of_diloco():
    assert find_rate("algorithm=diloco", *USERS, "problem.minibatch_learning_rate=0.5") == 4e-3


def test_a_high_rate_reaches_diloco_if_the_user_has_chosen_its_optimizer():
    assert (
        find_rate("algorithm=diloco", *USERS, "algorithm/optimizer=adamw", "problem.minibatch_learning_rate=0.01")
        == 0.01
    )


def test_a_typed_rate_stays():
    assert find_rate("algorithm=diloco", *FINE_TUNING, "algorithm.learning_rate=4e-3") == 4e-3


@pytest.mark.parametrize("algorithm", ["hogwild", "sgd"])
@pytest.mark.parametrize(("batch_size", "rate"), [(1, 0.03), (8, 0.2)])
def test_without_a_recipe_only_single_samples_get_the_rate_of_single_samples(algorithm, batch_size, rate):
    run = unchecked(*USERS_RATES, f"algorithm={algorithm}", f"algorithm.batch_size={batch_size}")
    assert run.algorithm.learning_rate == rate


def test_batches_keep_the_only_rate_that_the_user_has_typed():
    settings = [setting for setting in USERS_RATES if "minibatch_learning_rate" not in setting]
    run = unchecked(*settings, "algorithm=hogwild", "algorithm.batch_size=8")
    assert run.algorithm.learning_rate == 0.03


def test_a_tuning_begins_its_search_at_the_rate_for_batches():
    (row,), _ = rows_of([*USERS_RATES, "algorithm=hogwild", "algorithm.batch_size=8", "target.loss=0.5"], [], None)
    assert row.setup.algorithm.learning_rate == 0.2
