"""Decides when federated clients can be sampled, by the run's clock. Clients that have begun to train always finish.

always    at all times
periodic  for a fraction of every period, such as the night, starting at a random offset
trace     in the intervals of a file, a line for each: client,begin_s,end_s (`trace_file.py`)

With `faults.availability` the same policies say when workers are present (`harness/core/worker/samples/presence.py`).
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import islice
from math import inf
from typing import Annotated, override

import numpy as np

from algorithms.parts.federation.trace_file import TraceFile, read_trace
from harness.core.worker import Worker
from harness.data_files.known_columns import parse_whole_number
from harness.errors import UserError, require
from harness.rules import Component, Fraction, Within, optional
from harness.sampling.users import find_part_of_user

_STREAM = 6_700_417  # a salt that separates this random stream from others with the same seed
_PATH = "algorithm.availability.path"
NO_CLIENT = -1  # the client of a user who has no training samples
_US = 1e6  # microseconds per second; times are integers, so that comparing them has no rounding error
_OR_USER = ", unless algorithm/partition=by_user gives each user a client and algorithm.availability.names_users=true"
_WORKER_WORDS = {  # replacements that turn an error about clients into one about workers; see `make_worker_timetable`
    _OR_USER: "",
    "algorithm.availability": "faults.availability",
    "algorithm.num_clients must be above client": "hardware.num_workers must be above worker",
    "client,begin_s": "rank,begin_s",
    "the number of a client": "the number of a rank",
}


@dataclass(frozen=True)
class Availability(Component, ABC):
    """The base class of policies for when clients can be sampled."""

    @abstractmethod
    def timetable(self, num_clients: int, seed: int) -> Timetable | None:
        """Return when each client is available, or None if all always are.

        Raises:
            UserError: if the settings do not fit the number of clients, or a file cannot be read.
        """


@dataclass(frozen=True)
class Always(Availability):
    """Clients are available at all times."""

    @override
    def timetable(self, num_clients: int, seed: int) -> Timetable | None:
        return None


@dataclass(frozen=True)
class Periodic(Availability):
    """Each client is available for a fraction of every period, starting at a random offset.

    Args:
        period_s: the length of a period in seconds.
        share: the fraction of each period in which a client is available.
    """

    period_s: Annotated[float, Within(1e-6)]
    share: Fraction

    @override
    def timetable(self, num_clients: int, seed: int) -> Timetable:
        phases = np.array([np.random.default_rng([seed, _STREAM, client]).random() for client in range(num_clients)])
        begins_us = _to_microseconds(phases * self.period_s)
        length_us = max(1, round(self.share * self.period_s * _US))
        return Timetable(np.arange(num_clients), begins_us, begins_us + length_us, round(self.period_s * _US))


@dataclass(frozen=True)
class Trace(Availability):
    """Clients are available in the intervals of a file. A client that has none is never available.

    Args:
        path: the file, with lines like `client,begin_s,end_s`.
        repeat_s: the period with which the intervals repeat, at least the end of the last one; None for no repetition.
        names_users: whether the file has the ids of users, each of whom is a client, and not clients' numbers.
    """

    path: str | None
    repeat_s: float | None
    names_users: bool = optional(False)

    @override
    def timetable(self, num_clients: int, seed: int) -> Timetable:
        rule = "must be false unless algorithm/partition=by_user gives each user a client"
        require(not self.names_users, "algorithm.availability.names_users", rule, self.names_users)
        clients = self.intervals[:, 0]
        last = int(clients.max())
        require(last < num_clients, "algorithm.num_clients", f"must be above client {last} of {self.path}", num_clients)
        return self._make_timetable(clients, times_s=self.intervals[:, 1:])

    def make_users_timetable(self, client_of_user: Mapping[str, int]) -> Timetable:
        """Return when each client is available, if the file names users.

        Args:
            client_of_user: the client, or `NO_CLIENT`, for the id of each user.

        Raises:
            UserError: if the file cannot be read, or names a user that the data lack.
        """
        for comment in self._file.table.comments:  # a row such as "#7,0.5,2.0" is ambiguous if a user has the id "#7"
            if comment.cells[0] in client_of_user and len(comment.cells) >= 3:
                raise self._file.table.make_error(comment, "may be a comment or a user: put the user's id in quotes")
        examples = ", ".join(islice(client_of_user, 3))
        fix = "correct or delete the line, or set algorithm.availability.names_users=false for numbers of clients"
        rule = f"must name a user of the data, such as {examples}: {fix}"
        clients = self._file.find_clients(partial(find_part_of_user, part_of_user=client_of_user), rule)
        has_samples = clients != NO_CLIENT
        return self._make_timetable(clients[has_samples], self._file.times_s[has_samples])

    def may_name_users(self, users: Sequence[str]) -> bool:
        """Return whether the file may name users with these ids. Otherwise it numbers the clients.

        It may if a row begins with a user's id, or with no number. It also may if the header calls the first column
        "user" and some user's id is a number, although none of the file's numbers is such an id.

        Raises:
            UserError: if the file cannot be read.
        """
        table = self._file.table
        known_users = dict.fromkeys(users, NO_CLIENT)  # only the keys matter here
        for row in table.rows:
            if parse_whole_number(row.cells[0]) is None or find_part_of_user(row.cells[0], known_users) is not None:
                return True
        has_header_of_users = bool(table.names) and "user" in table.names[0].lower()
        return has_header_of_users and any(parse_whole_number(user) is not None for user in users)

    @cached_property
    def intervals(self) -> np.ndarray:
        """The client, begin and end of each interval, shape (intervals, 3).

        Raises:
            UserError: if the file is missing or has a bad line.
        """
        rule = f"must begin with the number of a client, from 0{_OR_USER}"
        return np.column_stack([self._file.find_clients(parse_whole_number, rule), self._file.times_s])

    @cached_property
    def _file(self) -> TraceFile:
        """The file, which is read once before workers start."""
        require(self.path is not None, _PATH, "must name a file of intervals", self.path)
        return read_trace(str(self.path), _PATH)

    def _make_timetable(self, clients: np.ndarray, times_s: np.ndarray) -> Timetable:
        end_s = float(times_s.max(initial=0))
        fits = self.repeat_s is None or self.repeat_s >= end_s
        require(fits, "algorithm.availability.repeat_s", f"must be >= {end_s:g}, where {self.path} ends", self.repeat_s)
        repeat_us = None if self.repeat_s is None else round(self.repeat_s * _US)
        times_us = _to_microseconds(times_s[:, 0]), _to_microseconds(times_s[:, 1])
        return Timetable(clients.astype(int), *times_us, repeat_us)


@dataclass(frozen=True)
class Timetable:
    """Intervals in which clients are available.

    Args:
        clients: the client of each interval, shape (intervals,).
        begins_us: the run time in microseconds at which each interval begins, shape (intervals,).
        ends_us: the run time in microseconds at which each interval ends.
        repeat_us: the time after which the intervals repeat; None for never.
    """

    clients: np.ndarray
    begins_us: np.ndarray
    ends_us: np.ndarray
    repeat_us: int | None

    def among(self, clients: np.ndarray, time_s: float) -> np.ndarray:
        """Return the members of `clients` that are available at `time_s`, in order."""
        elapsed_us = self._since_us(round(time_s * _US))
        within = (elapsed_us >= 0) & (elapsed_us < self.ends_us - self.begins_us)
        return clients[find_contained(clients, self.clients[within])]

    def opening_s(self, clients: np.ndarray, time_s: float) -> float:
        """Return when the first of `clients`, which are all unavailable at `time_s`, returns; infinity for never."""
        now_us = round(time_s * _US)
        since_us = self._since_us(now_us)[find_contained(self.clients, clients)]  # for each interval of these clients
        # An interval that does not repeat opens only if it has not begun yet. One that repeats opens in every period.
        until_us = -since_us[since_us < 0] if self.repeat_us is None else self.repeat_us - since_us
        return (now_us + int(until_us.min())) / _US if len(until_us) else inf

    def find_leaving_s(self, client: int, time_s: float) -> float:
        """Return the latest end of the client's intervals that contain `time_s`; `time_s` if none contains it."""
        now_us = round(time_s * _US)
        elapsed_us = self._since_us(now_us)
        has_begun = (self.clients == client) & (elapsed_us >= 0)
        left_us = (self.ends_us - self.begins_us - elapsed_us)[has_begun]  # negative for an interval that has ended
        most_us = int(left_us.max(initial=0))
        return (now_us + most_us) / _US if most_us else time_s

    def find_return_s(self, client: int, time_s: float) -> float:
        """Return the next time at which a client that has been unavailable is available; infinity for never."""
        clients = np.array([client])
        return time_s if len(self.among(clients, time_s)) else self.opening_s(clients, time_s)

    def find_last_s(self, clients: Sequence[int]) -> float:
        """Return the time after which none of these clients is ever available; infinity if their intervals repeat."""
        ends_us = self.ends_us[find_contained(self.clients, clients)]
        return inf if len(ends_us) and self.repeat_us is not None else int(ends_us.max(initial=0)) / _US

    def find_longest_absence_s(self) -> float:
        """Return an upper bound for the time that a client is unavailable before it returns."""
        return (self.repeat_us or int(self.begins_us.max(initial=0))) / _US

    def wait(self, worker: Worker, clients: np.ndarray) -> float:
        """Wait until one of the clients is available, and return that time. A replayed run gets the same time.

        Raises:
            UserError: if none of the clients will ever be available.
        """
        while not len(self.among(clients, now_s := worker.timing.read_clock())):
            opening_s = self.opening_s(clients, now_s)
            if opening_s == inf:
                raise UserError(
                    f"algorithm.availability has no client with samples after {now_s:.6g} s of the run: give its file "
                    "later intervals, or set algorithm.availability.repeat_s"
                )
            worker.timing.idle(opening_s - now_s)
        return now_s

    def _since_us(self, now_us: int) -> np.ndarray:
        """Return the time since each interval last began; negative if it never has."""
        elapsed_us = now_us - self.begins_us
        return elapsed_us if self.repeat_us is None else elapsed_us % self.repeat_us


def make_worker_timetable(availability: Availability, num_workers: int, seed: int) -> Timetable | None:
    """Return when each worker is present, or None if all always are.

    Raises:
        UserError: that of `Availability.timetable`, with the names of the workers' settings.
    """
    try:
        return availability.timetable(num_workers, seed)
    except UserError as error:
        message = str(error)
        for client_words, worker_words in _WORKER_WORDS.items():
            message = message.replace(client_words, worker_words)
        raise UserError(message) from error


def find_contained(clients: np.ndarray, others: Sequence[int] | np.ndarray) -> np.ndarray:
    """Return `np.isin(clients, others)`, without the imports that numpy would do during the timed run."""
    flags = np.zeros(1 + max(clients.max(initial=0), max(others, default=0)), dtype=bool)
    flags[np.asarray(others, dtype=int)] = True
    return flags[clients]


def _to_microseconds(seconds: np.ndarray) -> np.ndarray:
    return np.round(seconds * _US).astype(np.int64)
