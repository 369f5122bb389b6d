"""A conclusion says when one worker has had to keep the user's learning rate or batch size."""

import pytest
from planted_sweeps import EXACT, Study
from trained_runs import curve, write_baseline, write_sweep, write_trained

USER = {"run__rate_source": "user"}
SEARCH = {"run__rate_source": "search"}


@pytest.mark.parametrize(
    ("summary", "words"),
    [
        (USER, " at your learning rate"),
        (USER | {"run__batch_source": "user"}, " at your learning rate"),
        (USER | {"speedup__baseline_tuned": True}, ""),
        (USER | {"speedup__baseline_from_recipe": True}, ""),
        (SEARCH | {"run__batch_source": "user"}, " at your batch size"),
        (SEARCH | {"run__batch_source": "user", "speedup__baseline_tuned": True}, ""),
        (SEARCH | {"run__batch_source": "search"}, ""),
        (SEARCH, ""),
        ({"run__rate_source": "problem", "run__batch_source": "user"}, ""),
    ],
)
@pytest.mark.parametrize(("epoch_s", "claim"), [(0.25, "as fast as one worker{}."), (2, "nothing beats one worker{}:")])
def test_the_conclusion_names_the_setting_that_the_baseline_has_kept(tmp_path, summary, words, epoch_s, claim):
    study = Study(tmp_path)
    for workers in (2, 4):
        study.add("ddp", epoch_s, workers=workers, **summary)
    conclusion = study.conclude()
    assert claim.format(words) in conclusion
    assert conclusion.count("at your learning rate") == (summary["run__rate_source"] == "user")


def test_an_undecided_conclusion_names_that_setting_too(tmp_path):
    study = Study(tmp_path)
    for seed, epoch_s in enumerate([0.7, 1.3, 0.9]):
        study.add("ddp", 3 * epoch_s, seed=seed, workers=2, **SEARCH, run__batch_source="user")
        study.add("ddp", epoch_s, seed=seed, workers=4, **SEARCH, run__batch_source="user")
    assert "the speed of one worker at your batch size, but these runs do not confirm" in study.conclude()


def test_a_baseline_that_alone_reaches_the_target_is_named_with_the_users_rate(tmp_path):
    study = Study(tmp_path)
    for workers in (2, 4):
        study.add("ddp", 1.0, needs=40, workers=workers, **USER)
    assert "nothing beats one worker at your learning rate, which alone reached" in study.conclude()


def test_a_baseline_that_was_chosen_among_several_rates_is_only_one_worker(tmp_path):
    folder = write_sweep(tmp_path, {0.1: [4], 0.2: [3]}, **USER)
    assert "as fast as one worker.\n" in Study(folder).conclude() + "\n"


@pytest.mark.parametrize(
    ("rate", "batch_size", "recipe", "is_users"),
    [(0.2, 1, None, True), (0.01, 1, None, False), (0.1, 32, None, True), (0.1, 32, {"learning_rate": 0.1}, False)],
    ids=["kernel at the user's rate", "kernel at its own rate", "rate before scaling", "rate of a recipe"],
)
def test_a_kernel_or_a_recipe_may_bring_its_own_rate(tmp_path, rate, batch_size, recipe, is_users):
    problem = {"problem": {"recipe": recipe}}
    sequential = problem | {"algorithm": {"learning_rate": rate, "batch_size": batch_size}}
    baseline = write_baseline(tmp_path, "sgd", curve(2, rows=20), config=sequential, **EXACT)
    config = problem | {"algorithm": {"learning_rate": 0.2}}
    for workers in (2, 4):
        rows = curve(2, 1 / workers, rows=20)
        write_trained(tmp_path / str(workers), "ddp", rows, baseline, config=config, workers=workers, **USER, **EXACT)
    assert f"as one worker{' at your learning rate' if is_users else ''}." in Study(tmp_path).conclude()
