"""A finished run has saved the model whose loss it reports, and a run that has saved none is not finished."""

import pytest
import torch
from composed import setup
from lasting import outcome_of

from harness.runner import evaluate
from harness.state.weights import load_weights_

RUN = ["problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=3", "tracking=files", "baseline=none"]


def saved_loss(problem, folder):
    """Return the loss of the model in a folder, or of the mean prediction of its ensemble."""
    models = []
    for file in folder.glob("model*.safetensors"):
        models.append(problem.build_model(torch.device("cpu"), 0).eval())
        load_weights_(models[-1], file, "the run's file")
    assert models
    with torch.no_grad():
        return (problem.evaluate_ensemble(models) if models[1:] else problem.evaluate(models[0]))["train/loss"]


@pytest.mark.parametrize(
    "settings",
    [
        "algorithm=ad_psgd budget.epochs=1",  # the workers take different numbers of probes
        "algorithm=ad_psgd budget.epochs=0.3 hardware.stragglers={1:30}",  # all points have the same epoch
        "algorithm=ad_psgd budget.seconds=0.0005",
        pytest.param("algorithm=ensemble budget.epochs=1", marks=pytest.mark.slow),
        "algorithm=ensemble budget.epochs=0.001",  # some workers get no sample
    ],
)
def test_workers_with_their_own_models_save_the_one_whose_loss_is_reported(settings, tmp_path):
    run = setup(*RUN, *settings.split())
    outcome = outcome_of(run, tmp_path)
    assert outcome.failure is None
    # The members of an ensemble may be summed in another order, in float32.
    assert saved_loss(run.problem, tmp_path) == pytest.approx(outcome.summary["train/loss"], rel=1e-6)


@pytest.mark.parametrize("saves", [True, False])
def test_a_run_without_its_model_fails_unless_none_was_wanted(saves, tmp_path, monkeypatch):
    monkeypatch.setattr(evaluate, "write_models", lambda *_: None)
    outcome = outcome_of(setup(*RUN, "algorithm=all_reduce", "budget.steps=1", f"weights.save={saves}"), tmp_path)
    assert outcome.status == ("failed" if saves else "finished")
    assert ("weights.save=false" in str(outcome.failure)) == saves
