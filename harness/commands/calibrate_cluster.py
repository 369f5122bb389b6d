"""Runs `twinclock calibrate cluster` in each rank that a launcher has started, and prints its results on rank 0."""

import os
import shlex
from pathlib import Path

from hardware.real.world.world import find_world
from harness.environment.system import leave_real_time_policy
from harness.errors import UserError
from harness.records.accuracy import signed
from harness.terminal.commands import typed
lazy from hardware.real.world.leader import dismiss  # imports torch, which a refusal does not need
lazy from harness.calibration.cluster import ClusterResults, assist_calibration, calibrate_cluster
lazy from harness.terminal.console import Terminal
lazy from harness.terminal.progress import Progress

UNSTEADY = 0.1  # the rounds on an idle link agree on its bandwidth within this fraction
FAR_OFF = 0.15  # on an idle link, the error in the case that is not fitted stays within this fraction
UNSEEN = (
    "Two hosts cannot show contention in the switches, longer routes between racks, or hosts that differ in speed. "
    "The model has none of these, so it may be too fast for many hosts."
)


def run_cluster_calibration(folder: Path, name: str) -> int:
    """Do this rank's part of the calibration, and return the exit status.

    Raises:
        TwinclockError: on rank 0, if there are not two equal hosts, or if the files cannot be written.
    """
    world = find_world(os.environ)
    if world is None or world.size != 2:
        if world is not None and world.rank > 0:
            return 0  # with a failure here, the launcher might end rank 0 before it has said why
        fix = f"start it with `srun -N 2 -n 2 {typed('calibrate')} cluster`, or with torchrun on two hosts"
        raise UserError(f"cluster needs 2 ranks, one on each of two hosts, got {world.size if world else 1}: {fix}")
    leave_real_time_policy()  # hosts often have one core, on which a spinning worker would starve the other
    if world.rank > 0:
        return assist_calibration(world)
    status = 1
    try:
        _print_results(calibrate_cluster(world, folder, name, Progress(Terminal())), folder, name)
        status = 0
    finally:
        dismiss(world, status)
    return status


def _print_results(cluster: ClusterResults, folder: Path, name: str) -> None:
    fitted = cluster.constants["network.bandwidth_bytes_per_s"]
    bandwidth = fitted.value
    print(f"\nbandwidth   {bandwidth / 1e6:,.2f} MB/s ({8 * bandwidth / 1e6:,.1f} Mb/s) on the wire, in each direction")
    print(f"latency     {cluster.constants['network.latency_s'].value * 1e6:,.0f} us from host to host")
    print(f"error       {signed(cluster.error)} in the simulated time of an all-reduce, which was not fitted")
    if (fitted.spread or 0.0) > UNSTEADY or abs(cluster.error) > FAR_OFF:
        print("warning     these values are unreliable: delete the files, and measure again on idle hosts and links")
    print(f"\n{UNSEEN}\nIt covers CPUs over gloo. For NCCL, run nccl-tests and set measured.collectives.")
    print(f"\nwrote {' and '.join(map(str, cluster.paths))}; to use them:")
    sweep = f"experiment=mnist1d algorithm=all_reduce,local_sgd hardware={name} hardware.num_workers=2,8,32"
    print(f"  {typed('run')} -m --config-dir {shlex.quote(str(folder))} {sweep}", flush=True)
