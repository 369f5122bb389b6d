"""Workers in a box: who is whose neighbour along which axis."""

import copy

import pytest

from algorithms.parts.split_models.mesh import Mesh, MeshSizes
from algorithms.parts.worker_mesh import WorkerMesh
from harness.deprecated import mesh_shape
from harness.deprecated.mesh_shape import AXES, Shape
from harness.errors import UserError


def test_tensor_parallel_ranks_are_adjacent_and_stages_far_apart():
    shape = Shape(tensor=2, data=2, pipeline=2)
    assert [shape.along("tensor", rank) for rank in (0, 3, 5)] == [[0, 1], [2, 3], [4, 5]]
    assert [shape.along("data", rank) for rank in (0, 3, 5)] == [[0, 2], [1, 3], [5, 7]]
    assert [shape.along("pipeline", rank) for rank in (0, 3, 5)] == [[0, 4], [3, 7], [1, 5]]


@pytest.mark.parametrize("axis", AXES)
def test_each_worker_is_in_one_group_per_axis(axis):
    shape = Shape(tensor=2, data=3, pipeline=2, context=2, expert=4)
    lines = {tuple(shape.along(axis, rank)) for rank in range(24)}
    assert sorted(rank for line in lines for rank in line) == list(range(24))
    for line in lines:
        assert [getattr(shape.coordinates(rank), axis) for rank in line] == list(range(getattr(shape, axis)))


def test_the_context_axis_lies_between_tensor_and_data_and_expert_ranks_are_adjacent():
    shape = Mesh(data=None, tensor=2, pipeline=2, context=2, expert=8).infer_sizes(32)
    assert shape == MeshSizes(tensor=2, data=4, pipeline=2, context=2, expert=8)
    assert [WorkerMesh(shape.list_axes(), 19).ranks(axis) for axis in ("context", "data")] == [
        [17, 19],
        [19, 23, 27, 31],
    ]
    assert WorkerMesh(shape.list_axes(), 19).of_experts(8).ranks("expert") == list(range(16, 24))
    with pytest.raises(UserError, match=r"expert .*6 workers.*got 4.*algorithm.mesh.expert=3"):
        Mesh(data=None, tensor=2, pipeline=2, expert=4).infer_sizes(12)


def test_a_mesh_shape_acts_as_a_3_tuple_and_keeps_its_context_and_expert_sizes():
    assert mesh_shape.shape(Mesh(data=None, tensor=2, pipeline=2), 16) == (2, 4, 2)
    shape = Shape(2, 4, 2, context=2, expert=8)
    assert shape != Shape(2, 4, 2) and copy.deepcopy(shape) == shape
    assert shape._replace(data=8) == Shape(2, 8, 2, context=2, expert=8)


def test_a_null_axis_is_inferred_from_the_number_of_workers():
    assert Mesh(data=None, tensor=2, pipeline=2).infer_sizes(16) == MeshSizes(tensor=2, data=4, pipeline=2)
    assert Mesh(data=2, tensor=2, pipeline=2).infer_sizes(8) == MeshSizes(2, 2, 2)
    assert Mesh(data=2, tensor=2, pipeline=2).infer_sizes(1) == MeshSizes(1, 1, 1)  # alone, for comparison


@pytest.mark.parametrize(
    ("sizes", "workers", "words"),
    [
        ((2, 2, 2), 16, "algorithm.mesh must multiply to hardware.num_workers=16, got"),
        ((None, 3, 1), 8, "algorithm.mesh must multiply to a divisor of hardware.num_workers=8, got"),
        ((None, None, 1), 8, "algorithm.mesh must leave at most one"),
        ((0, 1, 1), 8, "data must be >= 1"),
    ],
)
def test_a_mesh_that_does_not_match_the_workers_is_refused(sizes, workers, words):
    with pytest.raises(UserError) as refusal:
        Mesh(*sizes).infer_sizes(workers)
    assert words in str(refusal.value)
