"""Rules for the defaults of random combinations (drawing.py). The runs are built, and not trained.

`COMBINATIONS=7:400` chooses other draws, as for test_combinations.py.
"""

import os
from collections.abc import Iterator
from typing import Any

import pytest
from omegaconf import OmegaConf

from harness.errors import UserError
from harness.runner.build import build_setup
from harness.settings.composing import composed
from harness.settings.invocation import restored
from tests.combinations.drawing import Dice, draw_run
from tests.combinations.options import Settings, format_overrides, list_options, shrink_problem

SEED, COUNT = map(int, os.environ.get("COMBINATIONS", f"0:{len(list_options('algorithm'))}").split(":"))
WITH_RECIPE = ("logistic_regression", "digits_mlp", "mnist1d")
RATE = "algorithm.learning_rate"
BATCH = "algorithm.batch_size"
EPOCHS = "budget.epochs"
# These are the problem's words for the algorithm's rate and batch, and for their scaling.
STATED = ("problem.learning_rate", "problem.minibatch_", "problem.recipe.", "problem.training_hints.")
# These decide the global batch, or the stale updates that it is divided into.
OF_GLOBAL_BATCH = ("batch_size", "num_workers", "num_clients", "participation", "buffer_size", "members")
OF_GLOBAL_BATCH += ("linear_scaling", "queue_clients", "data", "tensor", "pipeline", "context")
OF_ROWS = ("synthetic_features", "synthetic_nonzeros_per_sample")  # the stable rate follows other rows
OF_BUDGET = ("until_target",)  # this limit takes the place of the epochs
OF_TARGET = ("label_noise", "synthetic_label_noise")  # data with other noise drop the target


def build(settings: Settings) -> Settings:
    """Return the recorded settings of a run, by their keys."""
    with restored():
        config = composed(format_overrides(settings), as_hydra=True)
        build_setup(config)
        groups = ("algorithm", "problem", "budget", "target")
        found = {group: OmegaConf.to_container(config[group], resolve=True) for group in groups}
        return dict(flatten(found)) | {"hardware.num_workers": config.hardware.num_workers}


def flatten(node: dict[Any, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in node.items():
        if isinstance(value, dict):
            yield from flatten(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", value


def shrink_data(problem: str) -> Settings:
    """Return the settings that choose a problem and make its data tiny, but leave its rate and batch alone."""
    kept = (*STATED, "problem.l2", *(f"problem.{name}" for name in OF_ROWS))
    small = {key: value for key, value in shrink_problem(problem).items() if not key.startswith(kept)}
    return {"problem": problem} | small


def draw_with_defaults(number: int) -> tuple[Settings, Dice]:
    """Return a drawn algorithm on simulated hardware and a problem with a recipe, with no rate, batch or budget."""
    draw = draw_run(SEED, number)
    own = {key: value for key, value in draw.settings.items() if key.startswith("algorithm")}
    own = {key: value for key, value in own.items() if key not in (RATE, BATCH)}
    machine = {"hardware": "sim_numa2", "hardware.num_workers": draw.settings["hardware.num_workers"]}
    return own | machine | shrink_data(draw.dice.pick("recipe", WITH_RECIPE)), draw.dice


def vary(value: bool | int | float) -> bool | int | float:
    """Return another value that most settings accept."""
    if isinstance(value, bool):
        return not value
    return value + 1 if isinstance(value, int) else 0.9 * value or 1e-12


@pytest.mark.parametrize("number", range(COUNT))
def test_a_setting_changes_no_other(number: int) -> None:
    settings, dice = draw_with_defaults(number)
    usual = build(settings)
    numbers = {key: value for key, value in usual.items() if isinstance(value, int | float)}
    numbers = {key: value for key, value in numbers.items() if not key.startswith(STATED)}

    # To type settings at the values that they have changes nothing.
    left_out = dice.pick("left out", [{RATE, BATCH, EPOCHS}, {RATE, EPOCHS}, {BATCH, EPOCHS}, {RATE, BATCH}])
    assert build(settings | {key: value for key, value in numbers.items() if key not in left_out}) == usual

    exempt = (*OF_GLOBAL_BATCH, *OF_ROWS, *OF_BUDGET, *OF_TARGET)
    free = [key for key in numbers if key.rpartition(".")[2] not in exempt]
    for key in dice.shuffle("varied", free):
        try:
            varied = build(settings | {key: vary(usual[key])})
        except UserError:
            continue
        changed = {each for each in usual if varied[each] != usual[each]}
        assert changed - {"target.loss"} == {key} - {"target.loss"}, format_overrides(settings)
        return
    pytest.fail("every change was refused")


def list_same_steps(num_workers: int, batch: int) -> list[Settings]:
    """Return algorithms that all take the steps of minibatch SGD with this many workers and samples for each."""
    each = {BATCH: batch, "hardware.num_workers": num_workers}
    server = {"algorithm": "parameter_server"}
    clients = {"algorithm.num_clients": num_workers, "algorithm.participation": 1.0, "algorithm.local_epochs": 1}
    return [
        *({"algorithm": name} | each for name in ("all_reduce", "ddp", "zero1", "zero1_plain", "fsdp", "parallel_3d")),
        server | {"algorithm.consistency": "synchronous"} | each,
        server | {"algorithm.consistency": "backup_workers", "algorithm.backups": 0} | each,
        {"algorithm": "local_sgd", "algorithm.period": 1} | each,
        {"algorithm": "gossip", "algorithm/mixing": "complete"} | each,
        {"algorithm": "federated"} | clients | each,
        *(
            {"algorithm": name, BATCH: batch * num_workers, "hardware.num_workers": 1}
            for name in ("sgd", "hogwild", "parameter_server")
        ),
    ]


@pytest.mark.slow(except_for=["logistic_regression"])
@pytest.mark.parametrize("problem", WITH_RECIPE)
def test_algorithms_with_the_same_steps_have_the_same_defaults(problem: str) -> None:
    dice = Dice(f"{SEED} {problem}")
    num_workers = dice.pick("workers", (2, 4))
    batch = dice.pick("batch", (24, 48, 2048))
    algorithms = list_same_steps(num_workers, batch)
    splitting = {"logistic_regression": (), "digits_mlp": ("pipeline", "tensor_parallel"), "mnist1d": ("pipeline",)}
    algorithms += [{"algorithm": name, BATCH: batch * num_workers} for name in splitting[problem]]
    common = {"hardware": "sim_numa2", "hardware.num_workers": num_workers} | shrink_data(problem)
    if problem == "digits_mlp":  # a client cannot take a batch that is larger than its data
        common["problem.test_fraction"] = 0.2
        algorithms = [settings for settings in algorithms if settings["algorithm"] != "federated" or batch < 300]
    else:
        common["problem.samples" if problem == "mnist1d" else "problem.synthetic_samples"] = 10_000
    found = {}
    for settings in algorithms:
        built = build(common | settings)
        found[" ".join(format_overrides(settings))] = built[RATE], built[EPOCHS]
    assert len({*found.values()}) == 1, found
