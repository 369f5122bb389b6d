"""Calibrates a cluster on two of its hosts: the link between them, and then the computing of the first."""

import datetime
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from hardware.real.world.follower import follow
from hardware.real.world.leader import cards_of
from hardware.real.world.world import World
from hardware.real.world.world_store import store_of
from harness.calibration import cluster_files, link, loops, parts, twins
from harness.calibration.constant import MeasuredConstant
from harness.calibration.deadlines import FIT_S, Deadlines
from harness.calibration.everything import calibrate
from harness.environment.limits import count_usable_cores
from harness.environment.system import processor
from harness.errors import UserError
from harness.records import stored_calibration
from harness.records.accuracy import signed
from harness.sampling.policies import Partitioned
from harness.terminal.progress import Progress

# The parts measured on the first host. A cluster's workers share no memory, so even those of one host talk over gloo.
HOST_PARTS = frozenset((parts.CORES, parts.STEPS, parts.MESSAGES, *parts.LIBRARIES, parts.KERNELS))


class ClusterResults(NamedTuple):
    """The results of a calibration.

    Args:
        constants: the constants of the link, by name.
        error: the relative error of the simulated time of a collective that the fit has not seen.
    """

    constants: dict[str, MeasuredConstant]
    error: float
    paths: list[Path]  # the hardware files that were written


def assist_calibration(world: World) -> int:
    """Take part in the measurements of the link as rank 1, and return the exit status of rank 0."""
    store_of(world).put(f"host {world.rank}", _describe_host())  # rank 0 reads this in `_check_hosts`
    components = _make_components()
    return follow(world, lambda job: job.program(world.rank, **components))  # waits for rank 0's job, and runs it


def calibrate_cluster(world: World, folder: Path, name: str, progress: Progress) -> ClusterResults:
    """Measure the cluster as rank 0, and write its hardware files into a folder for --config-dir.

    Raises:
        TwinclockError: if the ranks are not on two equal hosts, or a measurement fails.
    """
    store_of(world)  # connect first: rank 1 gives up on an unreachable store, but not on slow preparations after that
    cluster_files.check_name(folder, name)
    hardware = twins.option("hardware/torchrun")
    hosts = _check_hosts(world, hardware.timeout_s)
    progress.say(f"measuring the link between {hosts}, and then one host, in about four minutes")
    components = _make_components()
    metrics = twins.measured(hardware, components["algorithm"], components["problem"], samples=loops.ENDLESS)
    with closing(Deadlines(progress.say)) as deadlines:
        fit_link = partial(link.fit_link, link.read_timings(metrics))
        link_constants, error = deadlines.call("fitting the link", fit_link, FIT_S)
    # The host's calibration goes into a temporary file, so that it does not replace the user's stored one.
    with TemporaryDirectory(prefix="twinclock-") as temporary, stored_calibration.at(Path(temporary, "host.yaml")):
        host_constants = calibrate(progress, chosen=HOST_PARTS)
    origin = f"{processor()}, measured on {hosts} on {datetime.date.today()}"
    origin += f"; an all-reduce that was not fitted had an error of {signed(error)}"
    paths = cluster_files.write_cluster(folder, name, origin, link_constants, host_constants)
    return ClusterResults({constant.name: constant for constant in link_constants}, error, paths)


def _check_hosts(world: World, timeout_s: float) -> str:
    """Return the names of the two hosts. A network namespace with an address of its own counts as a host."""
    first, second = cards_of(world, timeout_s)  # a card is a rank's report of its host
    if (first.machine, first.address) == (second.machine, second.address):
        fix = "start one on each of two hosts, as `srun -N 2 -n 2` does, or leave out `cluster` to calibrate one"
        raise UserError(f"both ranks are on the host {first.host}, so there is no network to measure: {fix}")
    second_description = store_of(world).get("host 1")
    if second_description != _describe_host():
        difference = f"{first.host} has {_describe_host()}, and {second.host} has {second_description}"
        fix = "choose two of one kind, as `srun --constraint` or `--nodelist` does"
        raise UserError(f"the hosts are unequal, since {difference}: {fix}")
    return f"{first.host} and {second.host}"


def _describe_host() -> str:
    return f"{count_usable_cores()} of the cores of {processor()}"


def _make_components() -> dict[str, Any]:
    """Return the components of the job that times the link. Each rank builds them itself."""
    algorithm = link.LinkLoops(learning_rate=1.0, batch_size=loops.BATCH)
    problem = twins.small_network(hidden_layers=0, units=1)
    return {"algorithm": algorithm, "problem": problem, "data": Partitioned("index")}
