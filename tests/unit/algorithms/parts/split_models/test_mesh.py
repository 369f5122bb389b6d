"""Workers in a box: who is whose neighbour along which axis."""

import pytest

from algorithms.parts.split_models.mesh import Mesh, MeshSizes
from algorithms.parts.worker_mesh import WorkerMesh
from harness.errors import UserError


def test_tensor_parallel_ranks_are_adjacent_and_stages_far_apart():
    meshes = [WorkerMesh(MeshSizes(tensor=2, data=2, pipeline=2).list_axes(), rank) for rank in (0, 3, 5)]
    assert [mesh.ranks("tensor") for mesh in meshes] == [[0, 1], [2, 3], [4, 5]]
    assert [mesh.ranks("data") for mesh in meshes] == [[0, 2], [1, 3], [5, 7]]
    assert [mesh.ranks("pipeline") for mesh in meshes] == [[0, 4], [3, 7], [1, 5]]


@pytest.mark.parametrize("axis", ["tensor", "data", "pipeline", "context", "expert"])
def test_each_worker_is_in_one_group_per_axis(axis):
    sizes = MeshSizes(tensor=2, data=3, pipeline=2, context=2, expert=4)
    meshes = [WorkerMesh(sizes.list_axes(), rank) for rank in range(24)]
    if axis == "expert":
        meshes = [mesh.of_experts(sizes.expert) for mesh in meshes]
    lines = {tuple(mesh.ranks(axis)) for mesh in meshes}
    assert sorted(rank for line in lines for rank in line) == list(range(24))
    for line in lines:
        assert [meshes[rank].index(axis) for rank in line] == list(range(getattr(sizes, axis)))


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
