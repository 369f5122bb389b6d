"""Build the environment variables that torchrun sets for each rank."""

import os
from collections.abc import Sequence

import numpy as np

from hardware.launcher.common.options import Agent

_USUAL = Agent()  # the default settings of torchrun


def environments(hosts: np.ndarray, agent: Agent = _USUAL, restarts: Sequence[int] = (0,)) -> list[dict[str, str]]:
    """Return what is added to the environment of each rank.

    Args:
        hosts: the host of each rank.
        agent: the settings of torchrun.
        restarts: the number of restarts on each host, or a single number for all hosts.
    """
    node_numbers = {host: index for index, host in enumerate(dict.fromkeys(hosts.tolist()))}
    unless_set = {"OMP_NUM_THREADS": "1", "TORCH_NCCL_ASYNC_ERROR_HANDLING": "1"}
    defaults = {name: value for name, value in unless_set.items() if name not in os.environ}
    by_rank = []
    next_local_rank = dict.fromkeys(node_numbers, 0)
    for rank, host in enumerate(hosts.tolist()):
        values = {
            "RANK": rank,
            "LOCAL_RANK": next_local_rank[host],
            "WORLD_SIZE": len(hosts),
            "LOCAL_WORLD_SIZE": int((hosts == host).sum()),
            "GROUP_RANK": node_numbers[host],
            "NODE_RANK": node_numbers[host],
            "GROUP_WORLD_SIZE": len(node_numbers),
            "ROLE_NAME": agent.role,
            "ROLE_RANK": rank,
            "ROLE_WORLD_SIZE": len(hosts),
            "MASTER_ADDR": agent.master_addr,
            "MASTER_PORT": agent.master_port,
            "TORCHELASTIC_RESTART_COUNT": restarts[node_numbers[host] % len(restarts)],
            "TORCHELASTIC_MAX_RESTARTS": agent.max_restarts,
            "TORCHELASTIC_RUN_ID": agent.run_id,
            "TORCHELASTIC_USE_AGENT_STORE": True,
        }
        if agent.virtual_local_rank:
            values |= {"LOCAL_RANK": 0, "CUDA_VISIBLE_DEVICES": next_local_rank[host]}
        by_rank.append(defaults | {name: str(value) for name, value in values.items()})
        next_local_rank[host] += 1
    return by_rank
