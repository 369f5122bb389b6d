"""Two hosts all-gather by a receive and then a send, with the results of gloo's own all-gather."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest.mock import Mock

import pytest
import torch
import torch.distributed as dist
from patience import PATIENCE_S
from torch.distributed.distributed_c10d import AllgatherOptions

from hardware.real.backend import pair_gather
from hardware.real.backend.libraries import GlooLibrary
from hardware.real.backend.metered_group import GroupOptions

pytestmark = pytest.mark.linux("a second loopback address")


def on_both(work):
    with ThreadPoolExecutor(2) as threads:
        return list(threads.map(work, range(2)))


def connect_hosts():
    store = dist.HashStore()
    timeout = timedelta(seconds=PATIENCE_S)
    return on_both(lambda rank: GlooLibrary(GroupOptions(store, rank, 2, "pair", timeout), timeout, "127.0.0.2"))


def make_options(is_async):
    options = AllgatherOptions()
    options.asyncOp = is_async
    return options


@pytest.mark.parametrize("async_ranks", [(), (0,), (0, 1)])
@pytest.mark.parametrize("dtype", [torch.float64, torch.bfloat16, torch.bool])
@pytest.mark.parametrize("rows", [0, 1, 300])
def test_both_ranks_get_both_parts(async_ranks, dtype, rows):
    hosts = connect_hosts()
    whole = torch.randint(2, (2 * rows, 5), generator=torch.Generator().manual_seed(0)).to(dtype)

    def gather(rank):
        part = whole.chunk(2)[rank]
        options = make_options(rank in async_ranks)
        single = torch.zeros_like(whole)
        strided = torch.zeros(5, 2 * rows, dtype=dtype).T if rank else torch.zeros_like(whole)
        first = hosts[rank].collective("_allgather_base")(single, part, options)
        second = hosts[rank].collective("allgather")([[*strided.chunk(2)]], [part.T.contiguous().T], options)
        second.wait()
        return single, strided, torch.cat(first.get_future().wait())

    for outputs in on_both(gather):
        assert all(torch.equal(output, whole) for output in outputs)


def test_the_receive_begins_before_the_send():
    backend = Mock(rank=lambda: 0)
    pair_gather.gather_single(backend, torch.zeros(4), torch.ones(2), make_options(is_async=False))
    assert [call[0] for call in backend.method_calls] == ["recv", "send"]


def test_gloo_refuses_a_part_of_another_size():
    hosts = connect_hosts()
    with pytest.raises((RuntimeError, ValueError), match="size"):
        hosts[0].collective("_allgather_base")(torch.zeros(4), torch.ones(3), make_options(is_async=False))


def test_the_loss_of_the_peer_ends_a_wait_with_gloos_error():
    hosts = connect_hosts()
    work = hosts[0].collective("_allgather_base")(torch.zeros(4), torch.ones(2), make_options(is_async=True))
    assert not work.is_completed()
    del hosts[1]
    with pytest.raises(RuntimeError, match=r"Connection (closed|reset) by"):
        work.wait()
    del hosts, work  # the error's traceback would otherwise keep the other host's port open
