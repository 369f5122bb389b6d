"""Start all ranks of a script again after a failure, by the rules of torchrun's agents (`torch.distributed.elastic`).

An agent notices the failure of one of its ranks at its next check, and counts a restart, unless it has none left. With
an elastic rendezvous the agents of other nodes restart without counting, because they see a node waiting to join. With
a static one they restart when their own ranks fail in turn, which counts. New processes take no virtual time to start.

A failure is an exception, an exit status other than 0, a signal or a deadlock. With `--max-restarts`, a death from
`hardware.deaths` is one too. Times in the hardware's settings count from the first start. A handler of SIGTERM runs
until it would wait for another rank or for virtual time.
"""

import math
import sys
from collections.abc import Mapping
from typing import Any

from hardware.launcher.common.attempt import ScriptAttempt
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.simulated.run import attempt, later
from hardware.simulated.machine import Simulated
from harness.errors import WorkerFailed


def execute(hardware: Simulated, options: LaunchOptions, identity: Mapping[str, Any]) -> list[ScriptAttempt]:
    """Run a script until it ends well or no restart is left; the last attempt has the failure of the run.

    Args:
        identity: describes the run to readers of the script's own W&B runs.
    """
    agent = options.agent
    attempts = list[ScriptAttempt]()
    start_s = 0.0
    num_counts = (options.num_nodes or 1) if agent.is_elastic else 1  # static agents all share the count at index 0
    restarts = [0] * num_counts
    while True:
        last, failed_node = attempt(later(hardware, start_s), options, identity, restarts, start_s)
        attempts.append(last)
        # The agent of the failed node counts the restart. If no single rank has failed, as in a deadlock, all do.
        counting_agents = range(num_counts) if failed_node is None else [failed_node % num_counts]
        is_out_of_restarts = any(restarts[agent_index] >= agent.max_restarts for agent_index in counting_agents)
        if not isinstance(last.failure, WorkerFailed) or is_out_of_restarts:
            return attempts
        for agent_index in counting_agents:
            restarts[agent_index] += 1
        took_s = last.start_s - start_s + last.end_s  # `end_s` counts from the attempt's own `start_s`
        start_s += (math.floor(took_s / agent.monitor_interval_s) + 1) * agent.monitor_interval_s  # the next check
        print(f"note: {last.failure}; all ranks start again at {start_s:.6g} virtual s", file=sys.stderr)
