"""Records which of the data's users each rank or client has (`by_user`), and warns of numbers that look like users."""

import json

from algorithms.parts.federation.availability import Trace
from algorithms.parts.federation.clients import WithClients
from algorithms.parts.mixing.any_graph import EdgeFile
from harness.records.record import USERS, Record
from harness.runner.program.stream_division import is_divided
from harness.runner.setup import Setup
from harness.sampling.local_policies import LocalData
from harness.sampling.splits import ByUser
from harness.sampling.users import list_users_of_parts

_BY_RANK = ("stragglers", "slowdowns", "deaths", "compute_from_rank")  # the settings of hardware that name ranks


def note_numbers_of_users(setup: Setup) -> list[str]:
    """Return a warning for the settings whose numbers could be taken for users."""
    if _has_users_as_clients(setup):
        return _note_clients(setup)
    settings = _list_rank_settings(setup)
    if not (settings and _has_users_on_ranks(setup)):
        return []
    users = _list_users_of_ranks(setup)[0]  # those of rank 0
    first_users = f"user {users[0]}" if len(users) == 1 else f"{len(users):,} users, such as {users[0]}"
    spread = f"data=by_user spreads the users by the seed, and rank 0 has {first_users}"
    return [f"the numbers in {' and '.join(settings)} are ranks, not users: {spread}{_point_to_file(setup, 'rank')}"]


def record_users(setup: Setup, record: Record) -> None:
    """Write the ids of the users that each rank or client has, if the samples are divided by user."""
    algorithm = setup.algorithm
    if isinstance(algorithm, WithClients) and _has_users_as_clients(setup):
        parts = algorithm.divide_samples(setup.problem, setup.settings.seed)
        users = {"clients": dict(enumerate(list_users_of_parts(setup.problem, parts)))}
    elif _has_users_on_ranks(setup):
        users = {"ranks": dict(enumerate(_list_users_of_ranks(setup)))}
    else:
        return
    record.attach(USERS, lambda path: path.write_text(json.dumps(users) + "\n", encoding="utf-8"))


def _has_users_as_clients(setup: Setup) -> bool:
    return isinstance(setup.algorithm, WithClients) and isinstance(setup.algorithm.partition, ByUser)


def _has_users_on_ranks(setup: Setup) -> bool:
    return isinstance(setup.data, LocalData) and isinstance(setup.data.rule, ByUser) and not is_divided(setup)


def _note_clients(setup: Setup) -> list[str]:
    """Return the warnings of `note_numbers_of_users` for a run whose clients are divided by user."""
    algorithm = setup.algorithm
    assert isinstance(algorithm, WithClients)
    notes = []
    if settings := _list_rank_settings(setup):
        notes.append(f"the numbers in {' and '.join(settings)} are ranks, not users: any worker trains any user")
    if isinstance(algorithm.availability, Trace) and not algorithm.availability.names_users:
        spread = f"the seed decides which users a client has{_point_to_file(setup, 'client')}"
        notes.append(f"the numbers in algorithm.availability.path are clients, not users: {spread}")
    return notes


def _list_rank_settings(setup: Setup) -> list[str]:
    settings = [f"hardware.{name}" for name in _BY_RANK if getattr(setup.hardware.known_settings, name)]
    if isinstance(setup.algorithm.known_settings.mixing, EdgeFile):
        settings.append("algorithm.mixing.path")
    if isinstance(setup.settings.faults.availability, Trace):
        settings.append("faults.availability.path")
    return settings


def _list_users_of_ranks(setup: Setup) -> list[list[str]]:
    """Return the ids of each rank's users. Ranks that split a model have the same ones."""
    num_workers = setup.num_workers
    _, num_shards = setup.preflight.batch_of(0, num_workers)
    parts = setup.data.parts(setup.problem, num_shards, setup.settings.seed)
    assert parts is not None
    users = list_users_of_parts(setup.problem, parts)  # by shard; `batch_of` first gives a rank's shard
    return [users[setup.preflight.batch_of(rank, num_workers)[0]] for rank in range(num_workers)]


def _point_to_file(setup: Setup, holder: str) -> str:
    return f"; the run's {USERS} lists each {holder}'s users" if setup.tracking.writes_files else ""
