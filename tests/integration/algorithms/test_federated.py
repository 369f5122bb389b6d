"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import pytest
import torch
from composed import execution, setup
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from tests.unit.algorithms.test_federated import ALL, DIFFERENT, EXACT, MLP, SHORT, SQUARES, final


@pytest.mark.slow(except_for=["sim_ethernet"])
@pytest.mark.parametrize("hardware", ["cpu", "sim_ethernet"])
def test_one_client_per_worker_with_one_local_step_equals_all_reduce(hardware):
    whole = [*SQUARES, f"hardware={hardware}", "hardware.num_workers=2", "budget.epochs=5", "algorithm.batch_size=120"]
    federated = final(*whole, *ALL, "algorithm.num_clients=2")
    all_reduce = execution("algorithm=all_reduce", *SHORT[1:-1], *whole).observations[-1].parameters
    torch.testing.assert_close(federated, all_reduce, **EXACT)


@pytest.mark.parametrize(("clients", "control_variates"), [(6, False), (7, True)])
def test_three_rounds_of_clients_whose_data_differ_follow_the_update_rule(clients, control_variates):
    """The rules are FedAvg and option II of SCAFFOLD (Karimireddy et al., ICML 2020). Seven clients differ in size."""
    chosen = [*DIFFERENT, "budget.epochs=30", f"algorithm.num_clients={clients}"]
    chosen += [f"algorithm.control_variates={control_variates}"]
    composed = setup(*SHORT, *chosen)
    problem = composed.problem
    parts = composed.algorithm.partition.split(problem, clients, seed=0)
    shares = torch.tensor([len(part) for part in parts], dtype=torch.float64) / 240
    common = torch.zeros(4, dtype=torch.float64)
    controls = torch.zeros(clients, 4, dtype=torch.float64)
    for _ in range(3):
        control = shares @ controls
        models = common.repeat(clients, 1)
        for weights, own, part in zip(models, controls, parts, strict=True):
            matrix, labels = problem.matrix[part], problem.labels[part]
            for _ in range(10):
                weights -= 0.2 * (matrix.T @ (matrix @ weights - labels) / len(part) + control - own)
        if control_variates:
            controls += (common - models) / (10 * 0.2) - control
        common = shares @ models
    torch.testing.assert_close(final(*chosen), common, **EXACT)


@pytest.mark.slow(except_for=["sim_ethernet-0.1", "sim_ethernet-0"], all_cases=True)
@pytest.mark.parametrize(("hardware", "bias_decay"), [("sim_ethernet", 0.1), ("sim_ethernet", 0), ("cpu", 0)])
def test_scaffold_with_weight_decay_is_scaffold_on_the_penalized_loss(hardware, bias_decay):
    """The plain loop takes each control variate as the mean of its client's gradients, and not from its change."""
    chosen = [
        *MLP,
        f"hardware={hardware}",
        "hardware.num_workers=2",
        "algorithm/partition=dirichlet",
        "budget.epochs=6",
    ]
    chosen += ["algorithm.num_clients=3", "algorithm.participation=1", "algorithm.batch_size=0"]
    chosen += ["algorithm.local_epochs=2", "algorithm.control_variates=true", "algorithm.optimizer.weight_decay=0.1"]
    if not bias_decay:
        chosen.append("algorithm.optimizer.groups=[{max_ndim:1,weight_decay:0}]")
    composed = setup(*SHORT, *chosen)
    problem = composed.problem
    parts = composed.algorithm.partition.split(problem, 3, seed=0)
    shares = torch.tensor([len(part) for part in parts], dtype=torch.float64) / problem.num_samples
    model = problem.build_model(torch.device("cpu"), 0)
    common = parameters_to_vector(model.parameters()).detach()
    controls = common.new_zeros(3, len(common))
    for _ in range(3):
        drifts = shares @ controls - controls
        controls = torch.zeros_like(controls)
        models = common.repeat(3, 1)
        for client, part in enumerate(parts):
            for _ in range(2):
                vector_to_parameters(models[client].clone(), model.parameters())
                loss = problem.loss(model, torch.as_tensor(part))
                for parameter in model.parameters():
                    loss = loss + (0.1 if parameter.ndim > 1 else bias_decay) / 2 * parameter.square().sum()
                gradient = parameters_to_vector(torch.autograd.grad(loss, list(model.parameters())))
                models[client] -= 0.1 * (gradient + drifts[client])
                controls[client] += gradient / 2
        common = shares @ models
    torch.testing.assert_close(final(*chosen), common, **EXACT)
