"""What takes the memory of a simulated GPU, for one rank of sim_dgx whose GPU is far larger than this machine."""

import torch
import torch.nn.functional as F
from checking import run
from pytest import approx, raises

from harness.errors import UserError

CAPACITY = 10**15  # test_simulated_cuda.py sets it; no process has addresses for half of it


def held_and_peak(work):
    """Return the bytes that the result of some work holds, and the most that it has taken."""
    torch.cuda.reset_peak_memory_stats()
    before, result = torch.cuda.memory_allocated(), work()
    found = torch.cuda.memory_allocated() - before, torch.cuda.max_memory_allocated() - before
    del result
    assert torch.cuda.memory_allocated() == before
    return found


def check_the_first_tensor_may_be_too_large_for_the_gpu():
    with raises(torch.OutOfMemoryError, match="CUDA out of memory"):
        torch.empty(2 * CAPACITY, dtype=torch.uint8, device="cuda")


def check_a_tensor_that_only_this_machine_cannot_hold_is_no_error_of_cuda():
    one = torch.ones(1, dtype=torch.uint8, device="cuda")
    for allocate in (
        lambda: torch.empty(CAPACITY // 2, dtype=torch.uint8, device="cuda"),
        lambda: one.untyped_storage().resize_(CAPACITY // 2),
        lambda: torch.compile(lambda: (one.expand(2 * CAPACITY) + 1).sum())(),
    ):
        with raises(UserError, match="--fake") as caught:
            allocate()
        assert not isinstance(caught.value, RuntimeError)


def check_a_compiled_loss_keeps_its_logits_and_writes_their_gradient():
    head = torch.randn(8, 2048, device="cuda", dtype=torch.bfloat16)
    states = torch.randn(256, 8, device="cuda", dtype=torch.bfloat16, requires_grad=True)
    targets, logits_bytes = torch.zeros(256, dtype=torch.long, device="cuda"), 256 * 2048 * 2

    def loss():
        return F.cross_entropy((30 * torch.tanh(states @ head / 30)).float(), targets)

    compiled = torch.compile(loss)
    assert held_and_peak(compiled) == approx([logits_bytes] * 2, rel=0.01)
    assert held_and_peak(lambda: torch.autograd.grad(compiled(), states))[1] == approx(2 * logits_bytes, rel=0.01)
    assert held_and_peak(loss)[0] == approx(3 * logits_bytes, rel=0.01)  # tanh, and log_softmax in float32


def check_a_compiled_function_writes_only_what_is_used_or_outlives_it():
    halves, kept = torch.ones(2**18, device="cuda", dtype=torch.bfloat16), []

    @torch.compile
    def scaled():
        wide = halves.float()
        kept.append(halves + 1)
        return (wide / wide.abs().max()).bfloat16()

    assert held_and_peak(lambda: (scaled(), kept.pop())) == approx([2 * halves.nbytes] * 2, rel=0.01)


def check_a_compiled_function_runs_out_of_memory_where_it_writes():
    column = torch.ones(1024, 1, device="cuda")
    torch.cuda.empty_cache()
    torch.cuda.set_per_process_memory_fraction((torch.cuda.memory_allocated() + 2**20) / CAPACITY)
    assert torch.compile(lambda: (column * column.T).sum())().item() == 2**20
    with raises(torch.OutOfMemoryError):
        torch.compile(lambda: column * column.T)()
    assert column.sum().item() == 1024


run(globals())
