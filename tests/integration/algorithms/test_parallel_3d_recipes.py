"""The presets of Megatron-LM and torchtitan train what a plain loop trains, in the memory that they claim."""

import shutil
from dataclasses import replace
from functools import cache

import pytest
import torch
from composed import checked, execution, setup
from own_models import OPTIMIZERS, assert_equal, by_pytorch, by_twinclock
from predicting import executed, setup_of
from run_models import average_snapshots
from split_models import PLAN, SHARD, hard_chain, made, mesh

from harness.core.checkpoints.attempt import Attempt, Checkpointing
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.runner.program.eager_figures import predict_eagerly
from harness.runner.program.making import make_program

SIZES = {"layers": 2, "width": 8, "hidden": 12, "heads": 2, "key_value_heads": 2, "context": 8, "vocabulary": 10}
LLAMA = ["problem=transformer_8b", "problem.fake=false", *(f"problem.{name}={size}" for name, size in SIZES.items())]
LLAMA += ["problem.samples=8", "tracking=none", "budget.observations=1", "budget.epochs=1", "hardware=sim_dgx"]
LLAMA += ["algorithm.learning_rate=0.01"]
DISTRIBUTED, OVERLAP, SELECTIVE = (
    f"algorithm.{each}" for each in ("distributed_optimizer=true", "tensor_overlap=all", "checkpointing=selective")
)


def meshed(algorithm, data, tensor, pipeline, micro_batches, *more, batch=4):
    shape = f"algorithm.mesh={{data: {data}, tensor: {tensor}, pipeline: {pipeline}}}"
    sizes = f"algorithm.batch_size={batch // data}", f"algorithm.micro_batches={micro_batches}"
    return f"algorithm={algorithm}", shape, f"hardware.num_workers={data * tensor * pipeline}", *sizes, *more


def trained(*overrides):
    done = execution(*LLAMA, *overrides)
    assert done.failure is None, done.failure
    return average_snapshots(done.observations, len(done.workers))[0][-1].parameters


@cache
def plain_loop(dtype, micro_batches):
    """Return the weights of mixed precision by hand: AdamW updates a wide copy, to which gradients are added."""
    composed = setup(*LLAMA, "algorithm=megatron", f"problem.dtype={dtype}", "hardware.num_workers=1")
    problem, model = composed.problem, composed.problem.build_model(torch.device("cpu"), 0)
    wide = [each.detach().to(torch.promote_types(each.dtype, torch.float32), copy=True) for each in model.parameters()]
    optimizer = torch.optim.AdamW(wide, 0.01)
    for _ in range(2):  # a batch is all samples, in whatever order
        for master in wide:
            master.grad = torch.zeros_like(master)
        for samples in torch.arange(problem.num_samples).chunk(micro_batches):
            gradients = torch.autograd.grad(problem.loss(model, samples) / micro_batches, model.parameters())
            for master, gradient in zip(wide, gradients, strict=True):
                master.grad += gradient
        torch.nn.utils.clip_grad_norm_(wide, 1.0)
        optimizer.step()
        for parameter, master in zip(model.parameters(), wide, strict=True):
            parameter.data.copy_(master)
    return torch.cat([each.detach().flatten() for each in model.parameters()])


TWO_STEPS = "budget.epochs=2"
REPLICATED = "algorithm.distributed_optimizer=false"
EXACT = [
    ("megatron", 2, 2, 2, 2),
    ("megatron", 1, 2, 1, 1, OVERLAP, "algorithm.checkpointing=true"),
    ("megatron", 1, 1, 4, 2, "algorithm.checkpointing=attention"),  # fewer micro-batches than stages
    ("megatron", 1, 2, 1, 2, "algorithm.sequence_parallel=false", SELECTIVE),
    ("megatron", 1, 2, 2, 2, "algorithm/pipeline_schedule=interleaved", "hardware.protocol.buffer_bytes=0"),
    ("megatron", 1, 1, 3, 1, "hardware.protocol.buffer_bytes=0"),
    pytest.param(("megatron", 2, 2, 1, 1, OVERLAP, "hardware=cpu", "algorithm.fused=false"), marks=pytest.mark.slow),
    ("nanotron", 1, 2, 2, 2),
    ("nanotron", 2, 2, 1, 2, REPLICATED),
    pytest.param(("nanotron", 2, 1, 1, 2, REPLICATED, "hardware=cpu", "algorithm.fused=false"), marks=pytest.mark.slow),
    ("torchtitan", 2, 2, 2, 2, OVERLAP),
    ("torchtitan", 1, 2, 2, 2, "algorithm/pipeline_schedule=zero_bubble"),
]


@pytest.mark.slow(
    except_for=[
        "megatron-1-2-1-1-algorithm.tensor_overlap=all-algorithm.checkpointing=true",
        "megatron-1-1-4-2-algorithm.checkpointing=attention",
    ]
)
@pytest.mark.parametrize("case", EXACT, ids=lambda case: "-".join(map(str, case)))
def test_recipes_give_the_weights_of_the_unsplit_model(case):
    found = trained(*meshed(*case, batch=8), TWO_STEPS, "problem.dtype=float64")
    assert_equal(found, plain_loop("float64", 1))


COMPILED = [
    ("torchtitan", 1, 1, 1, 1),
    ("torchtitan", 2, 1, 1, 1),
    ("megatron", 1, 2, 1, 1, SELECTIVE),
    ("megatron", 1, 1, 2, 2, "algorithm.checkpointing=true", "problem.loss_chunk_tokens=5"),
    ("nanotron", 1, 1, 1, 2, "algorithm.checkpointing=attention"),
]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("g++") is None, reason="needs g++")
@pytest.mark.parametrize("case", COMPILED, ids=lambda case: "-".join(map(str, case)))
def test_real_workers_compile_their_blocks_and_get_the_same_weights(case):
    done = execution(*LLAMA, *meshed(*case, batch=8), "hardware=cpu", TWO_STEPS, "problem.dtype=float64")
    assert done.failure is None, done.failure
    assert "time/compile_s" in done.metrics, done.metrics.get("run/uncompiled")
    assert_equal(average_snapshots(done.observations, len(done.workers))[0][-1].parameters, plain_loop("float64", 1))


def test_a_fused_prediction_names_what_a_real_run_lacks_with_the_eager_figures():
    layout = *meshed("megatron", 1, 2, 1, 1), "problem.layers=1"
    unfused, done = executed(*layout, "algorithm.fused=false")
    peak_bytes = done.metrics["predicted/peak_memory_bytes_max"]
    found = predict_eagerly(setup_of(*layout, f"hardware.compute.memory_bytes={peak_bytes - 1}"))
    assert found["predicted/eager_step_s"] == done.metrics["predicted/step_s"]
    assert found["predicted/eager_memory_bytes"] == peak_bytes
    assert all(words in found["predicted/eager_note"] for words in ("the loss", "the optimizer", "does not fit"))
    assert predict_eagerly(unfused) == {}


@pytest.mark.slow(except_for=["megatron"])
@pytest.mark.parametrize("case", [("megatron", 2, 1, 2, 4), ("torchtitan", 2, 1, 1, 4)], ids=lambda case: case[0])
def test_master_weights_match_a_reference_of_mixed_precision(case):
    """Each sample has the same gradient of bfloat16 in both. Their sums in float32 differ too little to round apart."""
    found = trained(*meshed(*case, batch=8), TWO_STEPS, "problem.dtype=bfloat16")
    assert torch.equal(found.bfloat16(), plain_loop("bfloat16", 8))


@pytest.mark.slow
@pytest.mark.parametrize("sharding", ["distributed_optimizer=true", "shard_data=true", "shard_data=false"])
def test_an_outer_step_keeps_the_precision_of_master_weights(sharding):
    """The outer step of local SGD with one replica leaves float32 weights as they are, up to their last bit."""
    inner = sharding, "master_weights=true", "float32_gradients=true", "micro_batches=4"
    outer = "algorithm=local_sgd", "algorithm/inner=parallel_3d", "algorithm.period=1"
    both = "hardware.num_workers=2", "algorithm.batch_size=4", "algorithm/optimizer=adamw", "problem.dtype=bfloat16"
    found = trained(*outer, *both, TWO_STEPS, *(f"algorithm.inner.{each}" for each in inner))
    alone = trained("algorithm=parallel_3d", *both, TWO_STEPS, *(f"algorithm.{each}" for each in inner))
    assert torch.equal(found.bfloat16(), alone.bfloat16())


def test_a_run_resumes_from_a_checkpoint_with_its_master_weights(tmp_path):
    composed, folder = setup(*LLAMA, *meshed("megatron", 2, 1, 1, 1), "budget.epochs=3"), CheckpointFolder(tmp_path)
    folder.path.mkdir()

    def end_of(attempt):
        done = composed.machine.execute(replace(make_program(composed), attempt=attempt), lambda samples: None)
        return average_snapshots(done.observations, 2)[0][-1]

    whole = end_of(saving := Attempt(Checkpointing(every_epochs=2), folder))
    assert 0 < (start := folder.latest()).samples < whole.samples
    assert torch.equal(end_of(replace(saving, start=start)).parameters, whole.parameters)


@pytest.mark.slow(except_for=["split0-groups", "split1-muon"])
@pytest.mark.parametrize(
    ("split", "optimizer"),
    [
        (mesh(3, 1, 2, DISTRIBUTED), "groups"),
        (mesh(2, 2, 1, DISTRIBUTED, OVERLAP), "muon"),
        (mesh(2, 2, 2, SHARD, OVERLAP, SELECTIVE), "groups"),
    ],
)
def test_tied_frozen_and_unused_parameters_train_as_in_plain_pytorch(split, optimizer):
    problem = made(hard_chain, PLAN)
    found = split(by_twinclock, problem, *OPTIMIZERS[optimizer], "algorithm.max_grad_norm=0.3")
    assert_equal(found, by_pytorch(problem, optimizer, max_grad_norm=0.3))


def predicted(*overrides):
    composed, done = executed("problem.samples=64", *overrides)
    assert done.failure is None
    return composed.problem, done.metrics["predicted/peak_memory_bytes_max"], done.metrics["predicted/step_s"]


@pytest.mark.parametrize(("more", "per_parameter"), [((), 6 + 12 / 4), (["algorithm.float32_gradients=false"], 8)])
def test_memory_per_parameter_matches_the_formula(more, per_parameter):
    """Activations and a layer's new gradient are 3% at most."""
    problem, peak_bytes, _ = predicted(*meshed("megatron", 4, 1, 1, 1, *more), "problem.context=4")
    assert peak_bytes / problem.num_parameters == pytest.approx(per_parameter, rel=0.05)


def test_memory_of_a_pipeline_does_not_grow_with_its_micro_batches():
    """Only the tokens of the batch do."""
    few, many = (predicted(*meshed("megatron", 1, 1, 2, each, batch=each))[1] for each in (2, 8))
    assert many == pytest.approx(few, rel=0.02)


LARGE = "problem.width=4096", "problem.hidden=16384", "problem.context=8192", "problem.heads=32"


@pytest.mark.slow
def test_each_tensor_overlap_level_hides_more_communication():
    given = (meshed("megatron", 1, 2, 1, 1, f"algorithm.tensor_overlap={each}") for each in ("none", "backward", "all"))
    (_, kept, none), (_, regathered, backward), (_, _, everything) = (predicted(*each, *LARGE) for each in given)
    assert everything < backward < none and regathered < kept


@pytest.mark.slow
def test_selective_checkpointing_lies_between_none_and_full():
    kinds = (f"algorithm.checkpointing={each}" for each in ("false", "selective", "true"))
    _, peaks, steps_s = zip(
        *(predicted(*meshed("torchtitan", 2, 1, 1, 1, each), *LARGE, "problem.layers=4") for each in kinds), strict=True
    )
    assert peaks[0] > peaks[1] > peaks[2] and steps_s[0] < steps_s[1] < steps_s[2]


def test_invalid_settings_are_refused_by_name():
    with pytest.raises(UserError, match=r"algorithm\.checkpointing .*selective.*attention"):
        setup("algorithm=fsdp", "algorithm.checkpointing=full", *LLAMA)
    notes = checked(*LLAMA, *meshed("megatron", 2, 1, 1, 1), "problem.dtype=float32")[1]
    assert [each for each in notes if "master_weights=true has no effect" in each and "problem.dtype=bfloat16" in each]
