"""Compressors that work piece by piece: their values, their sizes, large vectors, and fake tensors."""

import re
from copy import deepcopy
from dataclasses import replace
from math import prod

import published_rules
import pytest
import torch
from composed import options, setup
from predicting import executed, setup_of
from simulated_ranks import SWITCH, execute, results

from algorithms.parts.compression import buckets, pieces
from algorithms.parts.compression.bins import Bins
from algorithms.parts.compression.block_top_k import BlockTopK
from algorithms.parts.compression.float4 import Float4
from algorithms.parts.compression.power_sgd import PowerSGD
from algorithms.parts.compression.quantization import QSGD, Half, Sign
from algorithms.parts.compression.sparsification import RandomK, TopK
from harness.errors import UserError
from harness.runner.program.making import make_program

FLOAT4 = Float4(False, 4, "all_gather")
SPARSE = BlockTopK(True, 1.0, 8, 6, same_fraction=True, bits=None, dct=False, mean_over="workers")
NEW = [FLOAT4, Bins(True, 1.0, 2), Bins(False, 1.0, 8), SPARSE, replace(SPARSE, bits=2), replace(SPARSE, dct=True)]
SHAPES = [torch.Size(shape) for shape in [(16, 12), (0, 3), (7,), (), (4, 2, 3)]]
SIZE = sum(map(prod, SHAPES))


def drawn(size=SIZE, seed=0, dtype=torch.float64):
    return torch.randn(size, generator=torch.Generator().manual_seed(seed), dtype=torch.float64).to(dtype)


def coded(compressor, vector, generator=None):
    message = compressor.encode(vector, generator or torch.Generator())
    assert message.dtype == torch.uint8 and message.shape == (compressor.num_bytes(vector),)
    return compressor.decode(message, vector)


def means(compression, workers=3, dtype=torch.float64):
    def body(worker):
        compression.averaging_of(SHAPES, worker).begin(vector := drawn(seed=worker.rank, dtype=dtype))()
        return vector

    first, *others = results(body, workers)
    assert all(torch.equal(first, other) for other in others)
    return first


@pytest.mark.parametrize("compressor", NEW, ids=str)
def test_compressors_are_contractions_on_flat_vectors_of_any_size_and_dtype(compressor):
    for size, dtype in [(1, torch.float32), (67, torch.bfloat16), (203, torch.float32), (5001, torch.float64)]:
        vector = drawn(size, dtype=dtype)
        decoded = coded(compressor, vector)
        assert decoded.dtype == dtype and (decoded - vector).norm() < vector.norm()
    assert coded(compressor, torch.zeros(0)).shape == (0,) and not coded(compressor, torch.zeros(9)).any()


@pytest.mark.parametrize("compressor", NEW, ids=str)
@pytest.mark.parametrize("value", [torch.nan, torch.inf])
def test_a_non_finite_element_is_still_non_finite_after_decoding(compressor, value):
    assert not coded(compressor, drawn().index_fill(0, torch.tensor([5]), value)).isfinite().all()


def test_float4_rounds_to_the_nearest_of_seven_powers_of_two_in_each_block():
    vector = torch.tensor([100.0, -47.0, 1.1, 0.9, 0.011, -0.0059, 0.0, 1e-4, -3.1])
    assert coded(FLOAT4, vector).tolist() == [128, -32, 2, 0, 2**-7, -(2**-7), 0, 2**-13, -4]


def test_float4_sums_in_float32():
    def body(worker):
        vector = torch.tensor([1.0 if worker.rank else 256.0], dtype=torch.bfloat16)  # there 256 + 1 = 256
        FLOAT4.averaging_of([vector.shape], worker).average_(vector)
        return vector.item()

    assert results(body, 5) == [260 / 5] * 5


def test_float4_all_to_all_rounds_twice_and_is_no_slower_with_more_workers():
    sliced = replace(FLOAT4, collective="all_to_all")
    assert torch.equal(means(sliced, 4), coded(FLOAT4, means(FLOAT4, 4)))  # slices of 56 elements are whole blocks
    assert (means(sliced, 3) - means(FLOAT4, 3)).norm() < 0.4 * means(FLOAT4, 3).norm()  # roundings of up to a third

    def seconds(compression):
        shape, fast = torch.Size([2**12]), replace(SWITCH, latency_s=0.0, bandwidth_bytes_per_s=1e3)
        done = execute(
            lambda worker: compression.averaging_of([shape], worker).average_(torch.ones(shape)), 8, network=fast
        )
        return done.run_s

    # (M - 1) b against 2 (M - 1) / M b on a link
    assert seconds(FLOAT4) / seconds(sliced) == pytest.approx(8 / 2)


@pytest.mark.parametrize("bits", [2, 4, 8])
def test_bins_follow_the_published_rule(bits):
    vector = drawn(10_000) + 3
    expected = published_rules.statistical(vector, 2**bits)
    torch.testing.assert_close(coded(Bins(False, 1.0, bits), vector), expected, rtol=0, atol=1e-12)


def test_the_mean_over_workers_counts_workers_that_sent_no_entry():
    def body(worker):
        vectors = [torch.tensor([[4.0, 1.0], [2.0, 1.0], [1.0, 6.0]][worker.rank]) for _ in range(2)]
        for over, vector in zip(("workers", "senders"), vectors, strict=True):
            replace(SPARSE, mean_over=over).averaging_of([vector.shape], worker).average_(vector)
        return [vector.tolist() for vector in vectors]

    assert results(body, 3)[0] == [[2.0, 2.0], [3.0, 6.0]]


@pytest.mark.parametrize(("k", "index_bits", "published_bytes"), [(32, 8.9, 5.45e6), (128, 6.6, 17.21e6)])
def test_sparseloco_sends_the_published_bytes_except_for_its_longer_indices(k, index_bits, published_bytes):
    """Table 1 of Sarfi et al. has 512M parameters, and entropy-coded indices; its figures have three digits."""
    compressor = setup("algorithm=sparseloco", f"algorithm.compression.k={k}", "tracking=none").algorithm.compression
    ours = compressor.num_bytes(torch.empty(512_000_000, device="meta"))
    assert ours * (2 + index_bits) / (2 + 12) == pytest.approx(published_bytes, rel=2e-3)


def test_the_mean_over_senders_is_refused_with_send_and_recv():
    with pytest.raises(UserError, match=r"compression\.mean_over must be workers with algorithm=parameter_server"):
        setup("algorithm=parameter_server", "algorithm/compression=dct_top_k", "hardware=sim_ethernet")


@pytest.fixture
def large(monkeypatch):
    """Make vectors of more than 100 elements large, with pieces of 50 and several buckets."""
    monkeypatch.setattr(buckets, "MAX_WHOLE", 100)
    monkeypatch.setattr(buckets.cut_shapes, "__defaults__", (50,))
    monkeypatch.setattr(pieces, "GATHERED_BYTES", 200)
    monkeypatch.setattr(pieces, "SAMPLE", 50)
    for module in ("quantization", "power_sgd"):
        monkeypatch.setattr(f"algorithms.parts.compression.{module}.BUCKET", 100)


LARGE = [Sign(True), QSGD(True, 4, False), TopK(True, 0.2), RandomK(True, 0.2, False), *NEW[1::2]]


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("compressor", LARGE, ids=str)
def test_in_place_error_feedback_loses_no_part_of_the_input(compressor):
    sender, sequence = compressor.sender(torch.Generator()), drawn((5, SIZE))
    decoded = sum(compressor.decode(sender.encode(vector), vector) for vector in sequence)
    residual = 0 if sender.feedback is None else sender.feedback.residual
    torch.testing.assert_close(decoded + residual, sequence.sum(0), rtol=0, atol=1e-12)


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("compressor", [*LARGE[:4], Half(True, "float16")], ids=str)
def test_the_average_of_a_large_vector_is_the_mean_of_its_decoded_messages(compressor):
    expected = sum(coded(compressor, drawn(seed=rank), torch.Generator().manual_seed(rank)) for rank in range(3)) / 3
    atol = 2e-3 if isinstance(compressor, Half) else 1e-12  # it sums in float16
    torch.testing.assert_close(means(compressor), expected, rtol=0, atol=atol)


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("compression", [TopK(True, 0.2), PowerSGD(1, True, True), SPARSE], ids=str)
def test_buckets_restore_their_state(compression):
    def body(worker):
        first, resumed = (compression.averaging_of(SHAPES, worker) for _ in range(2))
        first.average_(drawn(seed=worker.rank, dtype=torch.bfloat16))
        resumed.load_state_dict(deepcopy(state := first.state_dict()))
        for averaging, vector in zip(
            (first, resumed), vectors := drawn(dtype=torch.bfloat16).repeat(2, 1), strict=True
        ):
            averaging.average_(vector)
        return len(state) > 1 and torch.equal(*vectors)

    assert results(body, 2) == [True, True]


@pytest.mark.usefixtures("large")
def test_random_k_picks_every_entry_of_a_large_vector_equally_often():
    compressor, picked = RandomK(False, 0.3, False)._of_pieces, torch.zeros(47)
    for seed in range(47):  # all offsets
        indices = compressor._indices(torch.tensor([2**62 - 1 - seed]), picked)
        assert len(indices.unique()) == 14
        picked[indices] += 1
    assert picked.tolist() == [14] * 47


BITS = {"none": 16, "half": 16, "sign": 1, "qsgd": 4, "float4": 4 + 8 / 128, "bins": 2, "random_k": 1.6, "top_k": 4.8}
BITS |= {"block_top_k": 28 / 64, "quantized_top_k": 14 / 64, "dct_top_k": 28 / 128}


@pytest.mark.slow(except_for=["random_k"])
@pytest.mark.parametrize("name", options("algorithm/compression"))
def test_predictions_count_the_compressed_bytes_of_every_compressor(name):
    chosen = "algorithm=all_reduce", f"algorithm/compression={name}", "problem.layers=1", "hardware.num_workers=2"
    composed, done = executed(*chosen)
    assert done.failure is None, done.failure
    shapes = [each.shape for each in composed.problem.build_model(torch.device("cpu"), 0).parameters()]
    factors = sum(2 * sum(shape) if len(shape) > 1 else shape[0] for shape in shapes)
    expected = 2 * factors if name == "power_sgd" else sum(map(prod, shapes)) * BITS[name] / 8
    # scales and tables add a little, and blocks of norms are small
    assert done.workers[0].sent_bytes / (done.metrics["predicted/steps"] + 1) == pytest.approx(expected, rel=0.06)


class Threshold(Sign):
    def encode(self, vector, generator):
        return super().encode(vector[vector.abs() > 0.1], generator)


def test_a_compressor_that_reads_values_of_fake_tensors_is_named_in_the_error():
    composed = setup_of("algorithm=all_reduce", "problem.layers=1")
    composed = replace(composed, algorithm=replace(composed.algorithm, compression=Threshold(False)))
    failure = composed.machine.execute(make_program(composed), lambda samples: None).failure
    assert re.search(r"Threshold.encode, at \S*test_pieces.py:\d+, needs the values of a tensor", str(failure))


@pytest.mark.slow
def test_ddp_with_power_sgd_is_predicted_after_its_uncompressed_steps():
    chosen = "algorithm=ddp", "problem.layers=1", "hardware.network.inside_bandwidth_bytes_per_s=1e6"
    whole, compressed = (executed(*chosen, f"algorithm/compression={each}")[1] for each in ("none", "power_sgd"))
    assert compressed.metrics["predicted/step_s"] < whole.metrics["predicted/step_s"] / 3  # with 2 % of the bytes
