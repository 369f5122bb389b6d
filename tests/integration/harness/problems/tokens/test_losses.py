"""A loss in chunks, logits of 16 bits and vocabularies that ranks share unevenly: equal weights, and less memory."""

from dataclasses import dataclass, fields, replace

import plain_loop
import pytest
import torch
from composed import execution, unchecked
from own_models import GLOBAL_BATCH, LEARNING_RATE, OPTIMIZERS, assert_equal, by_twinclock, checked
from predicting import executed
from split_models import CHECKPOINTING, PIPEDREAM, SPLITS, Split, mesh
from torch.nn.functional import cross_entropy
from torch.utils.flop_counter import FlopCounterMode

from algorithms.parts.pipeline.known_stage import KEPT_BYTES
from harness.errors import UserError
from harness.problems.built_in.llama import Llama

SIZES = "layers=2", "width=8", "hidden=12", "heads=2", "key_value_heads=2", "context=4", "dtype=float64"
LLAMA = "problem=transformer_8b", "fake=false", "vocabulary=11", f"samples={2 * GLOBAL_BATCH + 3}", *SIZES
TEXT = "problem=transformer", "synthetic_characters=120", *SIZES  # whose output layer is not split
CHUNKS, SEQUENCE = "loss_chunk_tokens=5", "algorithm.sequence_parallel=true"
WAYS = SPLITS | {
    "ddp": Split(("algorithm=ddp",), 2, 2),
    "context": replace(mesh(1, 2, 2, SEQUENCE, "algorithm.mesh.context=2"), workers=8),
    "sequence": mesh(1, 2, 2, SEQUENCE, CHECKPOINTING, "algorithm.tensor_overlap=all"),
}


def problem_of(option, *settings):
    return unchecked(option, *(f"problem.{each}" for each in settings)).problem


def of_kind(kind, problem):
    return kind(**{each.name: getattr(problem, each.name) for each in fields(problem)})


def assert_trains_as_in_plain_pytorch(problem, way):
    model = problem.build_model(torch.device("cpu"), 0)
    model.register_forward_hook(lambda _, inputs, logits: logits.transpose(1, 2))
    count = problem.num_samples // way.replicas * way.replicas
    batches = map(problem.gather, torch.arange(count).split(GLOBAL_BATCH))
    expected = plain_loop.train(model, batches, "groups", LEARNING_RATE, max_grad_norm=0.3)
    assert_equal(way(by_twinclock, problem, *OPTIMIZERS["groups"], "algorithm.max_grad_norm=0.3"), expected)


@pytest.mark.slow(except_for=["sequence"])
@pytest.mark.parametrize("name", sorted(WAYS))
def test_a_chunked_loss_trains_as_in_plain_pytorch(name):
    samples = f"samples={2 * GLOBAL_BATCH + 3 * WAYS[name].replicas}"  # the last micro-batches are padded
    assert_trains_as_in_plain_pytorch(problem_of(*LLAMA, CHUNKS, samples), WAYS[name])


@pytest.mark.slow
@pytest.mark.parametrize("settings", [LLAMA, (*TEXT, CHUNKS)], ids=["uneven", "replicated head"])
def test_any_vocabulary_trains_under_tensor_parallelism(settings):
    assert_trains_as_in_plain_pytorch(problem_of(*settings), WAYS["sequence"])


FREEING = [("interleaved", "sim_dgx"), ("interleaved", "cpu"), ("gpipe", "cpu"), ("zero_bubble_v", "sim_ethernet")]
FREEING += [("one_f_one_b", "sim_ethernet")]


@pytest.mark.slow(except_for=["interleaved-sim_dgx"])
@pytest.mark.parametrize(("name", "hardware"), FREEING)
def test_stages_that_free_sent_activations_train_as_in_plain_pytorch(name, hardware):
    problem = problem_of(*LLAMA, "width=16", "context=24")
    assert KEPT_BYTES < 3 * 16 * 24 * 8  # a micro-batch's activations
    assert_trains_as_in_plain_pytorch(
        problem, replace(WAYS[name], settings=(*WAYS[name].settings, f"hardware={hardware}"))
    )


@pytest.mark.slow
def test_pipedream_has_the_same_weights_with_a_chunked_loss():
    assert_equal(*(PIPEDREAM(by_twinclock, problem_of(*LLAMA, *more)) for more in ((), (CHUNKS,))))


@dataclass(frozen=True)
class Masked(Llama):
    def gather(self, samples):
        inputs, targets = super().gather(samples)
        return inputs, targets.masked_fill(targets % 3 == 0, -100)


@dataclass(frozen=True)
class Smoothed(Llama):
    def objective(self, outputs, targets):
        return cross_entropy(outputs.flatten(0, 1), targets.flatten(), label_smoothing=0.1)


@dataclass(frozen=True)
class Squashed(Llama):
    def build_model(self, device, seed):
        return super().build_model(device, seed).append(torch.nn.Tanh())


@pytest.mark.slow
def test_a_chunked_loss_leaves_out_ignored_labels():
    assert_trains_as_in_plain_pytorch(of_kind(Masked, problem_of(*LLAMA, CHUNKS)), WAYS["sequence"])


def test_a_subclass_with_its_own_loss_gets_no_sharded_or_chunked_loss():
    assert not of_kind(Smoothed, problem_of(*LLAMA)).has_objective_of_part
    with pytest.raises(UserError, match=r"loss_chunk_tokens .*null.*subclass"):
        of_kind(Smoothed, problem_of(*LLAMA, CHUNKS))
    with pytest.raises(UserError, match="results of its output layer"):
        checked(of_kind(Squashed, problem_of(*LLAMA, CHUNKS)), "algorithm=ddp")


@pytest.mark.parametrize("settings", [("float32_logits=false",), (CHUNKS,), (CHUNKS, "float32_logits=false")])
@pytest.mark.parametrize("dtype", ["bfloat16", "float32"])  # the second under autocast
def test_in_16_bits_loss_and_gradients_differ_only_by_rounding(settings, dtype):
    found = []
    for problem in (problem_of(*LLAMA, f"dtype={dtype}", *more) for more in ((), settings)):
        model = problem.build_model(torch.device("cpu"), 0)
        with torch.autocast("cpu", torch.bfloat16, enabled=dtype == "float32"):
            loss = problem.loss(model, torch.arange(4))
        gradient = torch.cat([each.flatten() for each in torch.autograd.grad(loss, model.parameters())])
        found.append((loss, gradient.float()))
    for usual, other in zip(*found, strict=True):  # bfloat16 has 8 bits, and several operators round
        assert other.dtype == torch.float32 and (other - usual).norm() < 2**-6 * usual.norm()


def test_a_chunked_loss_has_the_flops_of_a_whole_one_and_allows_a_second_backward_pass():
    flops = []
    in_place = {torch.ops.aten.addmm_: lambda _, left, right, **rest: 2 * left.numel() * right[1]}
    for problem in (problem_of(*LLAMA), problem_of(*LLAMA, CHUNKS)):
        model = problem.build_model(torch.device("cpu"), 0)
        with FlopCounterMode(display=False, custom_mapping=in_place) as counter:
            loss = problem.loss(model, torch.arange(4))
            loss.backward(retain_graph=True)
        flops.append(counter.get_total_flops())
        first = [each.grad for each in model.parameters()]
        torch.testing.assert_close(torch.autograd.grad(loss, model.parameters()), first)
    assert flops[0] == flops[1]


def test_large_chunks_add_little_to_a_predicted_step():
    """Most of this step is the output layer, so that a fourth matmul would add a quarter."""
    words = "algorithm=megatron problem=transformer_8b problem.layers=1 problem.context=4096 algorithm.batch_size=8"
    usual = *words.split(), "hardware=sim_dgx", "hardware.num_workers=1"
    whole, chunked = (execution(*usual, f"problem.loss_chunk_tokens={each}").metrics for each in ("null", 8192))
    assert chunked["predicted/step_s"] < 1.08 * whole["predicted/step_s"]


def peak_bytes(*settings):
    return executed(*settings)[1].metrics["predicted/peak_memory_bytes_max"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "layout",
    [
        "algorithm=ddp hardware.num_workers=1",
        "algorithm=fsdp algorithm.checkpointing=true algorithm.param_dtype=bfloat16 problem.dtype=float32",
        "algorithm=parallel_3d algorithm.mesh.tensor=2 algorithm.mesh.pipeline=2 algorithm.micro_batches=1",
    ],
)
def test_predicted_memory_falls_with_16_bit_logits_and_more_with_a_chunked_loss(layout):
    sizes = *layout.split(), "problem.vocabulary=8192", "problem.context=4096", "algorithm.batch_size=1"
    ways = "float32_logits=true", "float32_logits=false", "loss_chunk_tokens=128"
    usual, narrow, chunked = (peak_bytes(*sizes, f"problem.{each}") for each in ways)
    logits_bytes = 4096 * 8192 * 2 / (2 if "tensor" in layout else 1)
    assert chunked + logits_bytes < narrow < usual - logits_bytes


def test_ddp_keeps_no_buckets_on_a_single_gpu():
    ddp, plain = (peak_bytes(f"algorithm={each}", "hardware.num_workers=1") for each in ("ddp", "all_reduce"))
    assert ddp == plain


@pytest.mark.slow
@pytest.mark.parametrize("schedule", ["interleaved", "zero_bubble", "zero_bubble_v"])
def test_a_full_pipeline_needs_no_more_memory_for_more_micro_batches(schedule):
    chosen = "algorithm=pipeline", "hardware.num_workers=2", f"algorithm/pipeline_schedule={schedule}"
    counts = ([f"algorithm.{name}={count}" for name in ("batch_size", "micro_batches")] for count in (8, 24))
    few, many = (peak_bytes(*chosen, *each) for each in counts)
    assert many - few < 2 * 128 * 256 * 2  # the tokens of the batch take less than two activations
