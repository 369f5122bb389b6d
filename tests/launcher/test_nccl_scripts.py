"""A user's script on simulated GPUs hangs or is refused where it would be on real ones."""

import pytest

from harness.commands.launch.command import main

pytestmark = pytest.mark.linux("the launcher")

BEGINNING = """
import torch, torch.distributed as dist
from torch.distributed import P2POp, batch_isend_irecv, irecv, isend
dist.init_process_group({})
rank, one, other = dist.get_rank(), torch.ones(2), torch.zeros(2)
"""
RECEIVE_FIRST = "if rank < 2: [work.wait() for work in (irecv(other, 1 - rank), isend(one, 1 - rank))]"
BATCH = """
if rank < 2:
    (work,) = batch_isend_irecv([P2POp(irecv, other, 1 - rank), P2POp(isend, one, 1 - rank)])
    work.wait()
    assert other.tolist() == [1, 1]
"""
RING = "[work.wait() for work in (irecv(other, (rank - 1) % 3), isend(one, (rank + 1) % 3))]"
BOUND = "'nccl', device_id=torch.device('cuda', 0)"


def launch(text, tmp_path, capsys):
    (path := tmp_path / "script.py").write_text(text)
    status = main(["--hardware", "sim_dgx", "--num-workers", "3", "tracking=none", str(path)])
    return capsys.readouterr().err if status else None


@pytest.mark.slow(except_for=["first batch of some ranks"])
@pytest.mark.parametrize(
    ("group", "lines", "error"),
    [
        pytest.param("'nccl'", RECEIVE_FIRST, "into one batch_isend_irecv", id="receive first"),
        pytest.param("'gloo'", RECEIVE_FIRST, None, id="receive first over gloo"),
        pytest.param("'nccl'", BATCH, "first call of an NCCL group", id="first batch of some ranks"),
        pytest.param("'nccl'", f"dist.barrier(){BATCH}{RING}", None, id="later batch, and a ring"),
        pytest.param(BOUND, RING, "into one batch_isend_irecv", id="ring with device_id"),
    ],
)
def test_messages_keep_the_order_of_nccl(group, lines, error, tmp_path, capsys):
    failure = launch(BEGINNING.format(group) + lines, tmp_path, capsys)
    assert failure is None if error is None else error in failure


@pytest.mark.slow
def test_indices_and_generators_must_be_on_the_gpu(tmp_path, capsys):
    text = """
import pytest, torch
values, index = torch.ones(2, device="cuda"), torch.tensor([0])
values[index] += 1
with pytest.raises(RuntimeError, match="same device"):
    values.index_select(0, index)
with pytest.raises(RuntimeError, match="'cuda' device type for generator"):
    torch.rand(2, device="cuda", generator=torch.Generator())
torch.rand(2, device="cuda", generator=torch.Generator("cuda"))
assert len({torch.cuda.get_device_properties(gpu).uuid for gpu in range(3)}) == 3
"""
    assert launch(text, tmp_path, capsys) is None
