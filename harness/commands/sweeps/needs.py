"""Finds what a job of a sweep needs of the machine or the cluster that runs it."""

from dataclasses import dataclass, replace

from omegaconf import DictConfig

from hardware.simulated.costs.compute import Fixed, Roofline
from hardware.simulated.machine import Simulated
from harness.calibration.in_use import is_calibrated, is_twin
from harness.commands.slurm.submitting import check_cluster, needs_cpus
from harness.commands.sweeps.launchers import is_slurm
from harness.commands.unneeded_devices import needs_devices
from harness.compare.ranking.baselines import is_speedup
from harness.errors import require
from harness.records import stored_calibration
from harness.runner.baselines.comparison import needs_timings
from harness.runner.baselines.origin import run_key
from harness.runner.baselines.setups import FOUND, make_sequential_baseline, match_run_length
from harness.runner.baselines.training import lift_limit
from harness.runner.defaults.keys import BATCH, UNTIL_TARGET
from harness.runner.setup import Setup


@dataclass(frozen=True)
class Needs:
    """The resources and the other jobs that a job needs on Slurm.

    Args:
        ranks: whether it takes the launcher's nodes and tasks as its ranks; assumed if the job could not be built.
        cpus: whether its workers take the CPUs of its one task.
        calibration: whether its hardware has the constants of a compute node.
        baseline: a key that jobs share if one job trains their baselines; "" if it needs no such job.
        length: whether its baseline depends on how long it has trained.
        gpus: the most GPUs that it asks for; None for those of the launcher.
        support_gpus: the most GPUs that the job of its baseline or its calibration asks for.
    """

    ranks: bool = True
    cpus: bool = False
    calibration: bool = False
    baseline: str = ""
    length: bool = False
    gpus: int | None = None
    support_gpus: int = 0


def find_needs(config: DictConfig, setup: Setup) -> Needs:
    """Return what a job needs of Slurm, and refuse a wrong number of ranks before it waits in the queue."""
    if not is_slurm(config.hydra):
        return Needs()
    check_cluster(config.hydra.launcher)
    if setup.hardware.joins_world:
        setup.machine.check_size()
    needs_calibration = bool(setup.calibration) and not stored_calibration.is_named()  # the user may name its file
    needs = Needs(setup.hardware.joins_world, needs_cpus(setup), needs_calibration, gpus=find_most_gpus(config))
    # A baseline can come from another job only through files, and only if the run's objective is not a speedup.
    can_wait = setup.tracking.writes_files and not is_speedup(str(config.get("objective")))
    is_chosen_by_harness = setup.settings.baseline in (*FOUND, "tuned")  # unlike "none", or the id of a run
    if not (can_wait and needs_timings(setup) and is_chosen_by_harness):
        return needs
    takes_end = UNTIL_TARGET in setup.open_settings and setup.settings.target.level is None
    may_end_early = setup.settings.budget.may_end_early or takes_end  # its length is then unknown; assume the longest
    baseline = make_sequential_baseline(match_run_length(setup, outcome=None) if may_end_early else setup)
    # The baseline's job also times the algorithm on one worker, whose servers may have GPUs of their own.
    has_gpu_servers = setup.hardware.has_gpus and setup.algorithm.known_settings.servers_on == "devices"
    num_gpus = 1 + (setup.algorithm.servers() if has_gpu_servers else 0)
    key = run_key(lift_limit(baseline) or baseline)  # baselines that end at the target are shared whatever their epochs
    return replace(needs, baseline=key, length=may_end_early, support_gpus=num_gpus)


def find_most_gpus(config: DictConfig) -> int | None:
    """Return how many GPUs a simulated job can use, which is one or none. Return None for a real job."""
    if config.hardware._target_ != "hardware.simulated.machine.Simulated":
        return None
    return int(needs_devices(config))


def check_named_calibration(config: DictConfig) -> None:
    """Refuse a named calibration that this host would have to measure for jobs on other hosts."""
    if is_slurm(config.hydra) and stored_calibration.is_named() and is_calibrated(config.hardware):
        rule = "must name a file that exists for jobs on Slurm: unset it, so that a job calibrates a compute node"
        require(stored_calibration.is_usable(), stored_calibration.VARIABLE, rule, str(stored_calibration.path()))


def must_run_alone(setup: Setup) -> bool:
    """Return whether no other job may run beside a job.

    Real runs measure this machine's cores. A run with checkpoints needs its own handlers of signals. A simulation runs
    alone unless it computes on one CPU thread (`values_on`), and the times of its devices come from a formula.
    """
    hardware = setup.hardware
    if not isinstance(hardware, Simulated) or setup.settings.checkpoint.is_on:
        return True
    if BATCH in setup.open_settings and measures_cores(setup):  # the twin times its steps only after its search
        return True
    return hardware.values_on != 1 or not all(isinstance(device, Roofline | Fixed) for device in hardware.devices)


def measures_cores(setup: Setup) -> bool:
    """Return whether a job is a real run, or a twin (a simulation of this machine) that measures its cores."""
    if not isinstance(setup.hardware, Simulated):
        return True
    return is_twin(setup.calibration) and not stored_calibration.is_named()
