"""Unusual calls that work under torchrun, and so must work in a simulation."""

import pytest

UNEVEN = """
    import enum, os, time
    import numpy as np, torch, torch.distributed as dist
    rank, size = int(os.environ["RANK"]), 2
    for shift, backend in enumerate(("nccl", "nccl", "gloo")):
        device = (rank + shift) % size
        torch.cuda.set_device(device)
        dist.init_process_group(backend)
        parts = [torch.full((1 + each,), 1.0 + rank + 10 * each, device=device) for each in range(size)]
        own, every = torch.empty_like(parts[rank]), [torch.empty_like(each) for each in parts]
        dist.reduce_scatter(own, parts)
        try:
            dist.all_gather(every, own)
            print(torch.cat(every).tolist())
        except RuntimeError as error:
            print(own.tolist(), str(error).partition(",")[0])
        if backend == "gloo":
            tag = enum.IntEnum("Tag", "FIRST").FIRST
            (dist.recv if rank else dist.send)(torch.ones(1), np.int64(1 - rank), tag=tag)
            time.sleep(np.float64(1))
        dist.destroy_process_group()
"""


@pytest.mark.slow
def test_groups_are_made_again_on_other_gpus_and_take_the_unequal_parts_that_their_backend_takes(launch):
    done = launch(UNEVEN, "--hardware sim_dgx --nproc-per-node 2 --log-rank 1")
    assert done.status == 0, done.words
    refused = "[rank1] [23.0, 23.0] all_gather: gloo refuses parts that differ in size"  # as real gloo does
    assert done.lines == [*["[rank1] [3.0, 23.0, 23.0]"] * 2, refused]


@pytest.mark.slow(except_for=["-1-255"])
@pytest.mark.parametrize(("code", "status"), [("signal.SIGINT", 2), ("-1", 255), ("256", 0), ("0.0", 1)])
def test_the_exit_status_is_that_of_python(launch, code, status):
    done = launch(f"import signal, sys; sys.exit({code})", "--num-workers 1")
    assert done.status == status
    assert not status or done.words.startswith(f"error: rank 0 exited with status {status}")
