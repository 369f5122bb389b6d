"""A message has the size that its compressor declares, and the public helpers pack it."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from composed import setup

from algorithms.parts.compression.differences import make_estimate
from algorithms.parts.compression.quantization import Sign
from harness.runner.program.making import make_program
from twinclock import LossyCompressor, UserError, pack_bits, unpack_bits

SMALL = "problem=least_squares problem.samples=200 problem.features=16 hardware=sim_ethernet hardware.num_workers=2"


class Unpacked(LossyCompressor):
    def num_bytes(self, vector):
        return len(vector) // 8 + 4

    def encode(self, vector, generator):
        return vector.sign() * vector.abs().mean()

    def decode(self, message, like):
        return message


class Understated(Sign):
    def num_bytes(self, vector):
        return 1


class SignedBytes(Unpacked):
    def num_bytes(self, vector):
        return len(vector)

    def encode(self, vector, generator):
        return vector.sign().to(torch.int8)  # a server would receive -1 as 255


@pytest.mark.slow(except_for=["all_reduce"], all_cases=True)
@pytest.mark.parametrize(
    "name", ["all_reduce", "streaming_diloco", "choco_sgd", "parameter_server", "elastic_averaging", "federated"]
)
def test_run_refuses_a_message_that_is_not_packed(name):
    composed = setup(f"algorithm={name}", *SMALL.split(), *["algorithm.fragments=1"] * (name == "streaming_diloco"))
    composed = replace(composed, algorithm=replace(composed.algorithm, compression=Unpacked(True)))
    failure = str(composed.machine.execute(make_program(composed), lambda samples: None).failure)
    assert "Unpacked.encode" in failure and "the 6 bytes" in failure and "got 64 bytes" in failure
    assert "twinclock.pack_bits" in failure


@pytest.mark.parametrize("compressor", [Unpacked(False), Understated(True), SignedBytes(False)], ids=str)
def test_every_way_to_send_compares_the_message_with_num_bytes(compressor):
    with pytest.raises(UserError, match="num_bytes"):
        compressor.sender(torch.Generator()).encode(torch.ones(16))
    with pytest.raises(UserError, match="num_bytes"):
        make_estimate(compressor, torch.zeros(16)).encode(torch.ones(16), torch.Generator())


@pytest.mark.parametrize("bits", range(1, 9))
def test_bits_are_packed_as_numpy_packs_them(bits):
    for size in (0, 1, 21):
        codes = np.random.default_rng(bits).integers(2**bits, size=size, dtype=np.uint8)
        digits = np.unpackbits(codes[:, None], axis=1, count=bits, bitorder="little")
        packed = pack_bits(torch.tensor(codes), bits)
        assert packed.tolist() == np.packbits(digits, bitorder="little").tolist()
        assert unpack_bits(packed, bits, size).tolist() == codes.tolist()


def test_more_than_eight_bits_are_refused():
    with pytest.raises(UserError, match=r"bits must be from 1 to 8.*got 12"):
        pack_bits(torch.zeros(4), 12)
