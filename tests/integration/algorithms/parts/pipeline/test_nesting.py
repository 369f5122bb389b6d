"""A pipeline cuts inside of nested `nn.Sequential`s if the outermost layers are too few."""

from collections import OrderedDict

import pytest
import torch
from composed import checked, setup
from lasting import outcome_of
from run_models import average_snapshots
from safetensors.torch import load_file
from torch import nn

from harness.errors import UserError
from harness.runner.program.making import make_program


class Residual(nn.Sequential):
    def forward(self, inputs):
        return inputs + super().forward(inputs)


class Pair(nn.Linear):
    def forward(self, inputs):
        return super().forward(inputs), inputs


class Join(nn.Linear):
    def forward(self, pair):
        return super().forward(pair[0]) + pair[1]


def build_features():
    return nn.Sequential(nn.Linear(4, 6), nn.ReLU(inplace=True), nn.Sequential(nn.Linear(6, 4), nn.Tanh()))


def build_model():
    classifier = nn.Sequential(nn.ReLU(), nn.Linear(4, 5), nn.Flatten(), nn.Linear(5, 4))
    return nn.Sequential(OrderedDict(features=build_features(), classifier=classifier))


def build_wrapped():
    return nn.Sequential(build_model())


def build_closed():
    """Return a model of whose containers only the first can be cut, so that it has five units."""
    hooked = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4))
    hooked.register_forward_hook(lambda module, inputs, outputs: 2 * outputs)
    residual = Residual(nn.Linear(4, 4), nn.Linear(4, 4))
    return nn.Sequential(build_features(), residual, hooked, nn.Sequential(Pair(4, 4), Join(4, 4)))


def build_dataset():
    return [(row, int(row.argmax())) for row in torch.randn(32, 4, generator=torch.Generator().manual_seed(0))]


def command(model, *overrides):
    problem = ["problem=custom", f"problem.model={__name__}.{model}", f"problem.dataset={__name__}.build_dataset"]
    problem += ["problem.loss=torch.nn.CrossEntropyLoss", "problem.dtype=float64", "tracking=none"]
    steps = ["algorithm.batch_size=8", "algorithm.learning_rate=0.5", "budget.steps=2", "budget.observations=2"]
    return [*problem, "hardware=sim_ethernet", *steps, *overrides]


def train(model, *overrides):
    run = setup(*command(model, *overrides))
    execution = run.machine.execute(make_program(run), lambda samples: None)
    assert execution.failure is None
    return average_snapshots(execution.observations, run.num_workers)[0][-1].parameters


@pytest.mark.slow(except_for=["build_closed-hardware.num_workers=5"], all_cases=True)
@pytest.mark.parametrize(
    ("model", "overrides"),
    [
        ("build_closed", "hardware.num_workers=5"),
        ("build_model", "hardware.num_workers=4 algorithm.checkpointing=true algorithm.balance=flops"),
        ("build_model", "hardware.num_workers=3 algorithm.balance=measured"),
        ("build_model", "hardware.num_workers=2 algorithm/pipeline_schedule=interleaved"),
        ("build_model", "hardware.num_workers=4 weights.large_bytes=1"),
        ("build_wrapped", "hardware=cpu hardware.num_workers=2"),
    ],
)
def test_nested_stages_train_the_unsplit_model(model, overrides):
    split = train(model, "algorithm=pipeline", *overrides.split())
    torch.testing.assert_close(split, train(model, "algorithm=sgd"), rtol=1e-12, atol=1e-14)  # sums in another order


def test_containers_that_do_more_than_pass_on_one_tensor_stay_whole():
    with pytest.raises(UserError, match=r"model has 5: set hardware\.num_workers=5"):
        setup(*command("build_closed", "algorithm=pipeline", "hardware.num_workers=6"))


@pytest.mark.parametrize(("model", "workers"), [("build_model", 2), ("build_wrapped", 4)])
def test_default_workers_cut_between_the_outermost_layers_if_there_are_several(model, workers):
    run, notes = checked(*command(model, "algorithm=pipeline"))
    assert run.num_workers == workers
    assert any(f"hardware.num_workers={workers} replaces" in note for note in notes)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(("algorithm", "first_workers"), [("pipeline", 2), ("pipedream", 4)])
def test_a_run_resumes_with_nested_stages_and_saves_the_models_own_names(algorithm, first_workers, tmp_path):
    saving = command("build_model", f"algorithm={algorithm}", "tracking=files", "checkpoint.keep=1")
    outcome_of(setup(*saving, f"hardware.num_workers={first_workers}"), tmp_path)
    outcome = outcome_of(setup(*saving, "hardware.num_workers=4", "budget.steps=4"), tmp_path)
    assert outcome.failure is None
    outcome.weights(tmp_path)
    model = build_model().double()
    model.load_state_dict(load_file(tmp_path / "model.safetensors"))
    if algorithm == "pipeline":
        expected = train("build_model", "algorithm=sgd", "budget.steps=4")
        torch.testing.assert_close(nn.utils.parameters_to_vector(model.parameters()), expected, rtol=1e-12, atol=1e-14)
