"""Refuses `faults.availability` in runs whose workers cannot leave and return."""

from harness.errors import UserError
from harness.runner.setup import Setup


def check_absences(setup: Setup) -> list[str]:
    """Refuse absences that cannot work, naming the setting. Return a warning about workers that are never present."""
    timetable = setup.timetable  # the intervals in which each worker is present
    if timetable is None:
        return []
    algorithm = setup.algorithm
    name = f"algorithm={setup.choices['algorithm']}"
    averages_groups = algorithm.decentralised and not algorithm.synchronous and setup.preflight.replica_size > 1
    leave_out = "leave out one of them"
    refusals = (
        (algorithm.compared_with == "nothing", f"{name} trains no model", leave_out),
        (setup.preflight.rounds is not None, f"the workers of {name} play clients", "use algorithm/availability"),
        (algorithm.takes == "own", f"the workers of {name} do not ask for batches", leave_out),
        (setup.data.servers() > 0, f"data={setup.choices['data']} claims batches ahead", "use data=partitioned"),
        (averages_groups, f"{name} cannot leave a group out of its average", "use algorithm/inner=none"),
        (setup.settings.replay is not None, "replay= repeats a run without absences", leave_out),
        (bool(setup.hardware.known_settings.deaths), "hardware.deaths is not in the workers' timetable", leave_out),
    )
    for applies, reason, fix in refusals:
        if applies:
            refuse_absences(setup, reason, fix)
    missing = sorted(set(range(setup.num_workers)) - set(timetable.clients.tolist()))  # here a client is a worker
    if not missing:
        return []
    never = f"faults.availability has no interval for worker {missing[0]}"
    settings = algorithm.known_settings
    missing_replicas = {rank // setup.preflight.replica_size for rank in missing}
    lacks_backups = settings.consistency == "backup_workers" and len(missing_replicas) > settings.backups
    if algorithm.synchronous or settings.consistency == "bounded_staleness" or lacks_backups:
        raise UserError(f"{never}, for which {name} would wait for ever: add one, or lower hardware.num_workers")
    return [f"{never}, so it never trains ({len(missing)} of {setup.num_workers} workers have none)"]


def refuse_absences(setup: Setup, reason: str, fix: str = "leave out one of them") -> None:
    """Refuse a run for this reason if it has absences."""
    if setup.timetable is not None:
        raise UserError(f"faults.availability cannot be set, since {reason}: {fix}")
