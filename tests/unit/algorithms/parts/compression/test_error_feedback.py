"""Error feedback: nothing is lost, only late."""

import pytest
import torch

from algorithms.parts.compression.error_feedback import ErrorFeedback
from algorithms.parts.compression.quantization import QSGD, Half, Sign
from algorithms.parts.compression.sparsification import RandomK, TopK
from harness.errors import UserError

LOSSY = [TopK(True, 0.1), RandomK(True, 0.1, False), Sign(True), QSGD(True, 2, False), QSGD(True, 4, False)]
LOSSY += [Half(True, "float16"), Half(True, "bfloat16")]
SIZE, STEPS = 40, 25


def vectors(steps=STEPS):
    return torch.randn(steps, SIZE, dtype=torch.float64, generator=torch.Generator().manual_seed(0))


def said(compressor, sequence):
    """What a sender's messages say, and the sender."""
    sender = compressor.sender(torch.Generator().manual_seed(1))
    return torch.stack([compressor.decode(sender.encode(each), each) for each in sequence]), sender


@pytest.mark.parametrize("compressor", LOSSY, ids=str)
def test_messages_plus_residual_sum_to_the_inputs(compressor):
    sequence = vectors()
    heard, sender = said(compressor, sequence)
    # float64: 25 sums of numbers of about 1 to 10
    torch.testing.assert_close(heard.sum(0) + sender.feedback.residual, sequence.sum(0), rtol=1e-12, atol=1e-12)


@pytest.mark.parametrize("compressor", LOSSY, ids=str)
def test_with_error_feedback_the_messages_of_a_repeated_vector_average_to_that_vector(compressor):
    """The mean of T messages is off by the residual / T, which is bounded for a contraction."""
    vector = vectors(1)[0]
    heard, _ = said(compressor, vector.expand(400, SIZE))
    assert (heard.mean(0) - vector).norm() < 0.1 * vector.norm()


def test_without_error_feedback_small_entries_are_never_sent():
    vector = torch.tensor([3.0, 1.0])
    heard, sender = said(TopK(False, 0.5), vector.expand(20, 2))
    assert sender.feedback is None and heard.mean(0).tolist() == [3.0, 0.0]
    heard, _ = said(TopK(True, 0.5), vector.expand(20, 2))
    assert heard.mean(0).tolist() == pytest.approx([3.0, 1.0], abs=4.0 / 20)  # at most one sum of both, of 20 messages


def test_encoding_does_not_modify_its_input():
    vector, kept = torch.ones(3), torch.ones(3)
    feedback = ErrorFeedback()
    for _ in range(2):
        owed = feedback.corrected(vector)
        feedback.record(owed, torch.zeros(3))
        owed.zero_()
    assert torch.equal(vector, kept) and feedback.residual.tolist() == [2.0] * 3


@pytest.mark.parametrize("make", [lambda: RandomK(True, 0.1, True), lambda: QSGD(True, 4, True)])
def test_error_feedback_with_an_unbiased_compressor_is_refused(make):
    rule = r"unbiased .*error feedback.*unbiased=false.*choco"
    with pytest.raises(UserError, match=rule):
        make()
