"""Lets the ranks on several hosts agree on a number for this start, which prefixes their keys in the store.

torchrun's store outlives a restart, with all its keys. TORCHELASTIC_RESTART_COUNT cannot tell the starts apart on
several hosts, since an agent does not count a restart that another agent has caused.

    another rank                    rank 0
    questions <rank>            ->  reads this counter, which numbers the rank's questions over all starts
                                <-  answer <rank> <question>, with the number of this start
    heard <start> <rank>        ->  stops answering that rank
"""

import time
from datetime import timedelta

import torch.distributed as dist

LOOK_S = 0.02  # seconds between two rounds of rank 0's answers


def agreed_start(store: dist.Store, rank: int, size: int, timeout_s: float) -> int:
    """Return a number that no earlier start has had. Rank 0 sends it to each rank that asks, until all have it.

    Raises:
        dist.DistError: on other ranks, if rank 0 does not answer in time. Rank 0 later reports the missing ranks.
    """
    if rank:
        question = store.add(f"questions {rank}", 1)
        key = f"answer {rank} {question}"
        store.wait([key], timedelta(seconds=timeout_s))
        start = int(store.get(key))
        store.add(f"heard {start} {rank}", 1)
        return start
    start = store.add("starts", 1)
    waiting = list(range(1, size))
    deadline_s = time.monotonic() + timeout_s
    while waiting and time.monotonic() < deadline_s:
        for other in waiting:  # a rank's last request may be from an earlier start, whose answer nobody awaits
            store.set(f"answer {other} {store.add(f'questions {other}', 0)}", str(start))
        time.sleep(LOOK_S)
        waiting = [other for other in waiting if not store.add(f"heard {start} {other}", 0)]
    return start
