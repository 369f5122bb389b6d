"""The `training_hints` in a user's own problem file take effect, or a note says that they do not."""

import pytest

from harness.runner.build import build_setup
from harness.runner.checks.hints import warn_about_hints
from harness.settings.composing import composed
from harness.settings.invocation import restored

ADAM = "algorithm/optimizer=adam"


def build_with_hints(folder, hints, *overrides, base="digits_mlp"):
    """Return the learning rate, and the notes on hints, for a problem file that has a rate for SGD and these hints."""
    (folder / "problem").mkdir()
    settings = f"defaults: [{base}, _self_]\nminibatch_learning_rate: 0.5\ntraining_hints: {hints}\n"
    (folder / "problem/mine.yaml").write_text(settings)
    chosen = ["problem=mine", "algorithm=all_reduce", "hardware=sim_ethernet", *overrides]
    with restored():
        setup = build_setup(composed(chosen, folder, as_hydra=True))
        return setup.algorithm.learning_rate, warn_about_hints(setup)


@pytest.mark.parametrize(
    ("hints", "overrides", "rate"),
    [
        ("{learning_rates: {Adam: 0.002}}", [ADAM], 0.002),
        ("{learning_rates: {Adam: 0.002, AdamW: 0.003}}", ["algorithm/optimizer=adamw"], 0.003),
        ("{learning_rates: {RMSprop: 0.002}}", ["algorithm/optimizer=torch"], 0.002),
        ("{learning_rates: {Adam: 0.002}}", [ADAM, "algorithm.learning_rate=0.1"], 0.1),
        ("{learning_rates: {Adam: 0.002}}", [ADAM, "problem.minibatch_learning_rate=0.01"], 0.01),
        ("{learning_rates: {Adam: 0.002}}", [ADAM, "algorithm.learning_rate=${problem.minibatch_learning_rate}"], 0.5),
        ("{learning_rates: {Adam: 0.002}}", [], 0.5),
        ("{algorithms: {all_reduce: {learning_rate: 0.25}}}", [], 0.25),
    ],
)
def test_a_users_hint_goes_before_their_rate_for_sgd(tmp_path, hints, overrides, rate):
    assert build_with_hints(tmp_path, hints, *overrides) == (rate, [])


def test_our_own_hint_gives_way_to_a_users_rate(tmp_path):
    few_rows = "problem.synthetic_samples=2000"
    assert build_with_hints(tmp_path, "{}", ADAM, few_rows, base="logistic_regression") == (0.5, [])


@pytest.mark.parametrize(
    ("hints", "key", "fix"),
    [
        ("{learning_rates: {Adma: 0.002}}", "learning_rates.Adma", "adam?"),
        ("{learning_rates: {SGD: 0.002}}", "learning_rates.SGD", "problem.minibatch_learning_rate"),
        ("{algorithms: {all_reduc: {batch_size: 2}}}", "algorithms.all_reduc", "all_reduce?"),
        ("{algorithms: {all_reduce: {optimizer: {epsi: 0.1}}}}", "algorithms.all_reduce.optimizer.epsi", "eps"),
    ],
)
def test_a_misspelt_hint_gets_a_note(tmp_path, hints, key, fix):
    _, (note,) = build_with_hints(tmp_path, hints, ADAM)
    assert note.startswith(f"problem.training_hints.{key} has no effect") and fix in note.rpartition(": ")[2]
