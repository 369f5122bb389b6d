"""Where chains are cut, against all ways to cut them; what layers cost."""

from itertools import combinations, pairwise

import pytest
from composed import setup
from torch import nn

from algorithms.parts.pipeline.balance import count_parameters, partition_layers
from algorithms.parts.pipeline.stages import find_units, split_into_stages
from algorithms.parts.split_models.local_parameters import flat_indices, local_parameters
from harness.problems.outline import outlines
from harness.runner.program.making import make_program

CHAINS = [[1.0] * 7, [3.0, 1.0, 1.0, 1.0, 3.0], [5.0, 1.0, 0.0, 0.0, 2.0, 2.0], [0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7]]


def brute_force(costs, num_parts):
    """The least largest sum."""
    inner = combinations(range(1, len(costs)), num_parts - 1)
    return min(max(sum(costs[i:j]) for i, j in pairwise((0, *ends, len(costs)))) for ends in inner)


@pytest.mark.parametrize("costs", CHAINS)
@pytest.mark.parametrize("num_parts", [1, 2, 3, 4, 5])
def test_the_partition_minimises_the_slowest_stage(costs, num_parts):
    parts = partition_layers(costs, num_parts)
    assert [place for part in parts for place in part] == list(range(len(costs)))
    assert len(parts) == num_parts and all(len(part) for part in parts)
    assert max(sum(costs[place] for place in part) for part in parts) == pytest.approx(brute_force(costs, num_parts))


def test_equal_layers_are_divided_evenly():
    assert [len(part) for part in partition_layers([1.0] * 126, 16)].count(8) == 14  # and two of seven
    assert {len(part) for part in partition_layers([1.0] * 10, 4)} == {2, 3}


def layers(*sizes):
    return nn.Sequential(*[layer for size in sizes for layer in (nn.Linear(4, 4), *[nn.ReLU()] * size)])


def test_a_layer_without_parameters_stays_in_the_stage_of_the_previous_layer():
    model = nn.Sequential(nn.Flatten(), *layers(2, 0, 1))
    assert [len(unit) for unit in find_units(model)] == [4, 1, 2]
    assert [len(unit) for unit in find_units(nn.Sequential(nn.ReLU(), *model))] == [5, 1, 2]


def test_a_flatten_layer_begins_the_next_unit_of_layers():
    flatten, relu, first, second = nn.Flatten(), nn.ReLU(), nn.Linear(2, 3), nn.Linear(3, 1)
    found = find_units(nn.Sequential(first, relu, flatten, relu, second, flatten))
    assert [list(unit) for unit in found] == [[first, relu], [flatten, relu, second, flatten]]


def test_stages_hold_every_parameter_once_and_in_order():
    model = layers(1, 1, 1, 0)
    stages = split_into_stages(model, 3, [1.0, 1.0, 1.0, 5.0])
    held = flat_indices(local_parameters(model, nn.ModuleList(stages)))
    assert held.tolist() == list(range(sum(each.numel() for each in model.parameters())))


def test_flop_costs_count_matmuls():
    problem = setup("problem=digits_mlp", "problem.hidden_sizes=[8]", "algorithm=sgd", "hardware=sim_ethernet").problem
    found = [(*each.shape, each.flops) for each in outlines(problem, 3)]
    assert found == [(3, 8, 2 * 3 * 64 * 8), (3, 8, 0), (3, 10, 2 * 3 * 8 * 10)]
    assert outlines(problem, 3) is outlines(problem, 3)
    assert [count_parameters(part) for part in (nn.Linear(4, 8), nn.ReLU())] == [40, 0]


def cuts(balance, hidden_sizes, *extra):
    """How many parameters each worker observes."""
    overrides = ["algorithm=pipeline", "hardware=sim_ethernet", "hardware.num_workers=2", "problem=digits_mlp"]
    overrides += [f"problem.hidden_sizes={hidden_sizes}", f"algorithm.balance={balance}", "tracking=none", *extra]
    composed = setup(*overrides, "budget.epochs=0.02", "budget.observations=1")
    done = composed.machine.execute(make_program(composed), lambda samples: None)
    assert done.failure is None
    return [len(seen.parameters) for seen in sorted(done.observations, key=lambda seen: seen.member)]


def test_each_balance_option_changes_the_partition():
    sizes = [8, 8, 8, 256]  # of five layers the last two are dear: the first one has 64 inputs
    halves = [64 * 8 + 8 + 8 * 8 + 8, 64 * 8 + 8 + 2 * (8 * 8 + 8)]  # two layers, or three
    assert cuts("layers", sizes)[0] in halves
    by_parameters, by_flops = cuts("parameters", sizes), cuts("flops", sizes)
    assert by_parameters == by_flops and by_flops[1] == 256 * 10 + 10
    slow = "hardware.compute.operator_overhead_s=1.0"  # all operators take as long, and products are not seen
    assert cuts("measured", sizes, slow)[0] in halves
    quick = ["hardware.compute.operator_overhead_s=0.0", "hardware.compute.memory_bytes_per_s=1e30"]
    assert cuts("measured", sizes, *quick) == by_flops
