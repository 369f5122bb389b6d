"""A run goes on in another layout as a plain loop would, and torch's own tools read its checkpoints."""

import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from lasting import outcome_of
from own_models import (
    EVERYTHING,
    LEARNING_RATE,
    OPTIMIZERS,
    Architecture,
    assert_equal,
    checked,
    job,
    problem_of,
)
from plain_loop import OPTIMIZERS as PLAIN
from plain_loop import train
from safetensors.torch import load_file
from split_models import PLAN, frozen_start, hard_chain, made
from torch import nn
from torch.distributed.checkpoint.format_utils import dcp_to_torch_save
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.fsdp import fully_shard
from torch.testing._internal.distributed.fake_pg import FakeStore

from harness.core.checkpoints.chunks import ChunkReader
from harness.core.checkpoints.export import export
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError

pytestmark = pytest.mark.filterwarnings("ignore:torch.distributed is disabled")
MESH = "parallel_3d algorithm.micro_batches=2 algorithm.mesh.tensor=2"


def advanced(problem, folder, steps, layout, *more):
    """Let the run in a folder go on until it has taken some steps, and return the weights of its last checkpoint.

    Args:
        layout: the number of workers, the number of different batches in a step, the algorithm, and its settings.
    """
    workers, replicas, name, *own = layout.split()
    saving = f"budget.steps={steps}", "budget.epochs=null", "checkpoint.keep=1", "tracking=files", "target.loss=null"
    setup = checked(problem, f"algorithm={name}", *own, *saving, *more, workers=int(workers), replicas=int(replicas))[0]
    failure = outcome_of(setup, folder).failure
    assert failure is None, (layout, failure, getattr(failure, "details", ""))
    export(latest(folder), folder / "exported.safetensors")
    return load_file(folder / "exported.safetensors")


def latest(folder):
    checkpoints = CheckpointFolder(folder)
    return checkpoints.of(checkpoints.latest().number)


def by_plain_loop(problem, steps, optimizer):
    model, batches = job(problem)
    return train(model, (batches * 3)[:steps], optimizer, LEARNING_RATE)


def check_chain(problem, folder, layouts, optimizer="adamw", atol=1e-10):
    """Each layout takes one step, from the checkpoint of the one before."""
    for steps, layout in enumerate(layouts, 1):
        found = advanced(problem, folder, steps, layout, *OPTIMIZERS[optimizer])
        assert_equal(found, by_plain_loop(problem, steps, optimizer), atol)


DATA_PARALLEL = ["2 2 all_reduce", "3 3 zero1_plain", "4 4 fsdp algorithm.shard_size=2", "2 2 zero1", "3 3 fsdp_plain"]
DATA_PARALLEL += ["2 2 ddp", "6 6 fsdp", "1 1 sgd", "4 4 zero1_plain", "3 3 all_reduce"]


def test_a_checkpoint_resumes_in_another_data_parallel_layout(tmp_path):
    check_chain(problem_of(EVERYTHING), tmp_path, ["2 2 all_reduce", "3 3 fsdp_plain", "2 2 zero1_plain"])


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", OPTIMIZERS)
def test_every_optimizers_state_is_resharded_through_all_data_parallel_layouts(optimizer, tmp_path):
    """Muon orthogonalises in bfloat16, where a difference of 1e-16 rarely changes a bit."""
    check_chain(problem_of(EVERYTHING), tmp_path, DATA_PARALLEL, optimizer)


@pytest.mark.slow
def test_a_flat_optimizers_state_is_resharded_between_data_parallel_layouts(tmp_path):
    check_chain(problem_of(Architecture()), tmp_path, DATA_PARALLEL)


SPLIT = ["2 1 tensor_parallel", "2 1 pipeline algorithm.micro_batches=2", "3 3 fsdp"]
SPLIT += [f"8 2 {MESH} algorithm.mesh.pipeline=2 algorithm.shard_data=true algorithm.shard_frozen=true"]
SPLIT += [f"8 2 {MESH} algorithm.mesh.pipeline=2 algorithm.distributed_optimizer=true", "2 1 model_parallel"]
SPLIT += [f"6 3 {MESH} algorithm.mesh.pipeline=1", "2 2 all_reduce", "2 1 tensor_parallel"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "optimizer"), [(hard_chain, "adamw"), (frozen_start, "groups"), (hard_chain, "adafactor")]
)
def test_a_checkpoint_resumes_in_another_model_parallel_layout(model, optimizer, tmp_path):
    layouts = [each for each in SPLIT if optimizer != "adafactor" or "distributed" not in each]
    check_chain(made(model, PLAN), tmp_path, layouts, optimizer)


@pytest.mark.slow
def test_a_model_initialized_shard_by_shard_is_resharded_with_its_frozen_layers(tmp_path):
    check_chain(made(hard_chain, PLAN).large_from(1), tmp_path, [*SPLIT[:4], "3 3 fsdp_plain", "2 2 fsdp hardware=cpu"])


@pytest.mark.slow
def test_a_simulated_run_resumes_on_real_workers_and_vice_versa(tmp_path):
    layouts = ["4 4 fsdp", "2 2 fsdp hardware=cpu", "3 3 ddp hardware=cpu", "2 2 zero1"]
    check_chain(problem_of(EVERYTHING), tmp_path, layouts)


def test_batch_norm_statistics_are_restored_from_the_stages_that_owned_them(tmp_path):
    problem, one = problem_of(Architecture(norm="BatchNorm1d")), "algorithm.micro_batches=1"
    check_chain(
        problem, tmp_path, ["2 1 model_parallel", "1 1 sgd", f"3 1 pipeline {one} algorithm/pipeline_schedule=gpipe"]
    )


@pytest.fixture
def one_rank():
    """A group without sockets: FSDP keeps its group alive, and one rank sends nothing."""
    dist.init_process_group("fake", store=FakeStore(), rank=0, world_size=1)
    yield
    dist.destroy_process_group()


@pytest.mark.parametrize("is_sharded", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_plain_torch_loads_model_and_optimizer_from_a_checkpoint_and_trains_on(is_sharded, request, tmp_path):
    problem = problem_of(Architecture(depth=3, tied=True, norm="LayerNorm"))
    saved = advanced(problem, tmp_path, 2, "3 3 zero1_plain", *OPTIMIZERS["groups"])
    dcp_to_torch_save(latest(tmp_path), tmp_path / "whole.pt")
    assert_equal(torch.load(tmp_path / "whole.pt")["model"], saved, atol=0)
    model, batches = job(problem)
    if is_sharded:
        request.getfixturevalue("one_rank")
        fully_shard(model)
    (optimizer,) = PLAIN["groups"](model, LEARNING_RATE)
    optimizer.param_groups.reverse()  # the settings name the group without decay first
    state = dict(zip(("model", "optimizer"), get_state_dict(model, optimizer), strict=True))
    dcp.load(state, checkpoint_id=latest(tmp_path), no_dist=True)
    set_state_dict(model, optimizer, model_state_dict=state["model"], optim_state_dict=state["optimizer"])
    nn.functional.cross_entropy(model(batches[2][0]), batches[2][1]).backward()
    optimizer.step()
    found = {name: each.to_local() if is_sharded else each for name, each in model.state_dict().items()}
    assert_equal(found, by_plain_loop(problem, 3, "groups"))


def test_replicas_write_each_tensor_once_and_frozen_ones_only_the_first_time(tmp_path):
    problem, saving = problem_of(EVERYTHING), ("checkpoint.every_epochs=0.2", "checkpoint.keep=2")
    advanced(problem, tmp_path, 2, "3 3 all_reduce", *OPTIMIZERS["adamw"], *saving)
    entries = ChunkReader(latest(tmp_path)).entries
    assert {len(each.chunks) for each in entries.values()} == {1}
    assert {each.chunks[0].file[0] for each in entries.values()} == {0, 1, 2}
    assert {path.stat().st_nlink for path in latest(tmp_path).glob("*_1.distcp")} == {2}


def test_a_damaged_chunk_is_named_and_the_pickle_is_never_read(tmp_path):
    problem = problem_of(Architecture())
    weights = advanced(problem, tmp_path, 1, "1 1 sgd")
    (latest(tmp_path) / ".metadata").write_bytes(b"no pickle")
    export(latest(tmp_path), tmp_path / "again.safetensors")
    whole = (path := latest(tmp_path) / "__0_0.distcp").read_bytes()
    for damaged in (whole[:-100], whole.replace(weights["2.bias"].numpy().tobytes(), bytes(32))):
        path.write_bytes(damaged)
        with pytest.raises(UserError, match=r"__0_0\.distcp cannot be read"):
            export(latest(tmp_path), tmp_path / "damaged.safetensors")
    assert not [*tmp_path.glob("*damaged*")]


@pytest.mark.parametrize(
    ("first", "then", "said"),
    [
        ("2 2 all_reduce algorithm/compression=top_k", "3 3", r"state of its own.*averaging"),
        ("2 2 gossip", "3 3", "layout.*state of its own"),
        ("2 2 all_reduce data=sharded", "3 3", "data=sharded.*own samples"),
        ("2 2 all_reduce", "3 2", "the global batch was 12, is 18"),
    ],
)
def test_a_checkpoint_that_cannot_be_resharded_is_refused(first, then, said, tmp_path):
    advanced(problem_of(Architecture()), tmp_path, 2, first)
    with pytest.raises(UserError, match=said):
        advanced(problem_of(Architecture()), tmp_path, 3, then + first[3:])
