"""A shard's pieces hold exactly the elements that it has taken from the unsharded tensor."""

from itertools import product
from types import SimpleNamespace

import pytest
import torch

from algorithms.parts.split_models.local_parameters import DimShard, FlatShard, LocalParameter, shard_along


def group(rank, size):
    return SimpleNamespace(rank=lambda: rank, size=lambda: size)


def check(shape, shards, full, local):
    pieces = LocalParameter("weight", torch.Size(shape), 0, None, "weight", shards).pieces(local)
    assert all(torch.equal(each.of(full), each.values) for each in pieces)
    assert sorted(value for each in pieces for value in each.values.flatten().tolist()) == sorted(
        local.flatten().tolist()
    )
    assert all(each.values.untyped_storage() is local.untyped_storage() for each in pieces)


@pytest.mark.parametrize(("dim", "fused"), [(0, 1), (0, 3), (1, 1), (1, 2)])
def test_a_shard_of_both_tensor_parallelism_and_fsdp_knows_its_unsharded_offsets(dim, fused):
    full = torch.arange(12 * 8 * 3).view(12, 8, 3)
    for first, second in product(range(2), range(5)):
        half, outer = shard_along(full, dim, first, 2, fused).clone(), DimShard(group(first, 2), dim, 0, fused)
        check(full.shape, [outer, DimShard(group(second, 5), 0, 0)], full, shard_along(half, 0, second, 5))
        elements = slice(31 * second, 31 * second + 31)
        check(full.shape, [outer, FlatShard(None, half.shape, elements)], full, half.flatten()[elements])


def test_a_scalar_is_one_piece_or_none():
    full = torch.tensor(7)
    check((), [], full, full)
    for elements in (slice(0, 1), slice(1, 1)):
        check((), [FlatShard(None, full.shape, elements)], full, full.flatten()[elements])
