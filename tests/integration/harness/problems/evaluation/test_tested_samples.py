"""The summary, and a target on the test set, are measured on all of that set."""

import pytest
import torch
from composed import setup
from torch.utils.data import TensorDataset

TARGET = ("target.metric=eval/loss", "target.value=0.01")
PROBLEMS = {
    "cnn": [],
    "transformer": ["problem.synthetic_characters=4000", "problem.context=8"],
    "table": ["problem.path={folder}/rows.csv", "problem.label=y"],
    "custom": [
        "problem.loss=torch.nn.CrossEntropyLoss",
        f"problem.model={__name__}.make_model",
        f"problem.dataset={__name__}.make_dataset",
        f"problem.test_dataset={__name__}.make_dataset",
    ],
}


def make_model():
    return torch.nn.Linear(4, 2)


def make_dataset():
    inputs = torch.randn(100, 4, generator=torch.Generator().manual_seed(0))
    return TensorDataset(inputs, (inputs[:, 0] > 0).long())


def make_problem(name, evaluated_samples, *more):
    return setup("algorithm=sgd", f"problem={name}", f"problem.evaluated_samples={evaluated_samples}", *more).problem


@pytest.mark.parametrize("name", PROBLEMS)
def test_a_target_on_the_test_set_uses_all_of_it_and_only_a_part_of_the_training_set(name, tmp_path):
    (tmp_path / "rows.csv").write_text("x,y\n" + "".join(f"{number / 7},{number % 2}\n" for number in range(200)))
    own = [each.format(folder=tmp_path) for each in PROBLEMS[name]]
    problems = make_problem(name, 8, *own), make_problem(name, 10_000, *own), make_problem(name, 8, *own, *TARGET)
    model = problems[0].build_model(torch.device("cpu"), 0).eval()
    part, whole, targeted = (each.without_data().evaluate(model) for each in problems)
    assert targeted["eval/loss"] == whole["eval/loss"] != part["eval/loss"]
    assert problems[0]._has_partial_curves and not problems[1]._has_partial_curves
    assert problems[0]._copy_for_summary().evaluate(model)["eval/loss"] == whole["eval/loss"]
    assert targeted["train/loss"] == part["train/loss"]
    assert not any("measured on" in note for note in problems[-1].notices())


def test_a_test_set_that_is_too_large_gets_a_note_with_the_setting_for_all_of_it():
    (note,) = make_problem("cnn", 2, *TARGET).notices()
    assert "128 of the 359" in note and note.endswith("problem.evaluated_samples=6")
    (note,) = make_problem("cnn", 1).notices()
    assert "256 of the 359" in note and note.endswith("problem.evaluated_samples=2")
