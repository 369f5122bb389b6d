"""The work that rank 0 gives to the other ranks, as data.

The algorithm, the problem and the data policy are not sent, since their settings name code. Every rank builds its own,
and compares their settings with those of rank 0. All other fields of the program are sent, and so are the results of
the dry runs that rank 0 has run.

The store has no authentication. So nothing from it is unpickled, no module that it names is imported, and it sees only
hashes of the settings that are texts.
"""

import hashlib
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass
from enum import Enum
from pathlib import Path
from typing import Any

from hardware.real.workers.crew import Crew
from harness.core.program.program import Program
from harness.core.serialization.codec import Decoder, NoData, encode
from harness.errors import UserError
from harness.problems.base import Problem

COMPONENTS = ("algorithm", "problem", "data")  # the fields of `Program` that every rank builds itself
# The types of the fields of `Program` that rank 0 sends, by name.
SENT = {field.name: field.type for field in fields(Program) if field.name not in (*COMPONENTS, "savings", "timed_as")}
HIDDEN = "#"  # the prefix of a hashed string; strings are hashed since they may be secrets
ALIKE = "give all ranks the same command line, environment variables, YAML files and data"

_PROGRAM = Decoder(*SENT.values())  # decodes `WorldJob.rest`, and builds only the classes that these fields have


@dataclass(frozen=True)
class WorldJob:
    """The work that rank 0 gives to the other ranks.

    Args:
        crew: the cores, devices and other settings of the run's ranks.
        names: the names of the ranks, for errors.
        settings: the settings of rank 0's components, see `_flatten_value`.
        num_samples: the size of rank 0's training set.
        rest: the other fields of the program, encoded.
        dry_runs: each of `Problem.findings` with its key, encoded.
        path: the folders in which rank 0 finds modules.
        clocks: the clock that each rank reads, see `WorldClock`.
        saves: whether the run saves checkpoints, also on SIGTERM.
    """

    crew: Crew
    names: list[str]
    settings: dict[str, str]
    num_samples: int
    rest: bytes
    dry_runs: list[bytes]
    path: list[str]
    clocks: list[str]
    saves: bool

    @classmethod
    def of(cls, crew: Crew, program: Program, clocks: list[str]) -> WorldJob:
        """Return the job for a program whose data rank 0 has loaded."""
        return cls(
            crew=crew,
            names=[program.name_of(rank, crew.num_workers) for rank in range(crew.num_workers)],
            settings=_flatten_settings({name: getattr(program, name) for name in COMPONENTS}),
            num_samples=program.problem.num_samples,
            rest=encode({name: getattr(program, name) for name in SENT}),
            dry_runs=list(_encode_dry_runs(program.problem)),
            path=list(map(os.path.abspath, sys.path)),
            clocks=clocks,
            saves=program.attempt.folder is not None,
        )

    @property
    def run_folder(self) -> Path | None:
        """The folder of a run with checkpoints, else None."""
        folder = _PROGRAM.decode(self.rest)["attempt"].folder
        return None if folder is None else Path(folder.run)

    def informed(self, problem: Problem, results: Decoder) -> Problem:
        """Return a rank's own problem with the results of rank 0's dry runs.

        A rank repeats a dry run whose result `results` cannot decode.
        """
        findings: dict[str, Any] = {"_dry_runs": {}}
        for message in self.dry_runs:
            with suppress(NoData):
                key, result = results.decode(message)
                if isinstance(key, tuple):  # a tuple is a key of the cache `_dry_runs`, and a string names an attribute
                    findings["_dry_runs"][key] = result
                elif key != "loss_terms" or self._has_same_files(result.sites):
                    findings[key] = result
        # The store could name any attribute. `Problem.findings` returns only the known ones, so it serves as a filter.
        known_findings = problem.with_findings(findings).findings()
        return problem.with_findings(known_findings)

    def program(self, rank: int, **components: Any) -> Program:
        """Return the program of a rank with its own algorithm, problem and data. This loads the data.

        Raises:
            UserError: naming the first setting that differs from rank 0's.
        """
        settings = _flatten_settings(components)
        differing_keys = [key for key in settings | self.settings if settings.get(key) != self.settings.get(key)]
        if differing_keys:
            key = differing_keys[0]
            value, value_of_rank_0 = [side.get(key, "none") for side in (settings, self.settings)]
            if value.startswith(HIDDEN) or value_of_rank_0.startswith(HIDDEN):
                raise UserError(f"rank {rank} has another {key} than rank 0: {ALIKE}")
            raise UserError(f"rank {rank} has {key}={value}, and rank 0 has {value_of_rank_0}: {ALIKE}")
        if (size := components["problem"].num_samples) != self.num_samples:
            raise UserError(f"rank {rank} has {size:,} training samples, and rank 0 has {self.num_samples:,}: {ALIKE}")
        return Program(**components, **_PROGRAM.decode(self.rest))

    def _has_same_files(self, sites: Any) -> bool:
        """Return whether this rank has rank 0's source files, since `sites` knows the loss's terms by file and line."""
        exist = all(os.path.exists(site.file) for site in sites if os.path.isabs(site.file))
        return exist and {os.path.abspath(folder) for folder in sys.path} <= set(self.path)


def _flatten_value(value: Any, key: str) -> dict[str, str]:
    """Flatten the settings in `value` to dotted keys, with strings that are equal for equal values.

    >>> _flatten_value({"rate": 0.5, "token": "secret"}, "problem")
    {'problem.rate': '0.5', 'problem.token': '#2bb80d537b1da3e3'}
    """
    if is_dataclass(value):
        target = {f"{key}._target_": f"{type(value).__module__}.{type(value).__qualname__}"}
        return target | _flatten_value({field.name: getattr(value, field.name) for field in fields(value)}, key)
    if isinstance(value, Mapping | list | tuple):
        parts = value if isinstance(value, Mapping) else dict(enumerate(value))
        flat: dict[str, str] = {}
        for name, part in parts.items():
            flat |= _flatten_value(part, f"{key}.{name}")
        return flat
    if isinstance(value, str | Path):
        return {key: HIDDEN + hashlib.sha256(os.fsencode(value)).hexdigest()[:16]}
    return {key: repr(value) if isinstance(value, int | float | Enum | None) else type(value).__qualname__}


def _flatten_settings(components: Mapping[str, Any]) -> dict[str, str]:
    """Flatten the settings of the components and the path of the initial weights, so that ranks can compare them."""
    settings: dict[str, str] = {}
    for name in COMPONENTS:
        settings |= _flatten_value(components[name], name)
    file = components["problem"]._weights_file
    here = Path.cwd()
    weights_file = file.relative_to(here) if file and file.is_relative_to(here) else file
    return settings | _flatten_value(weights_file, "weights.load")


def _encode_dry_runs(problem: Problem) -> Iterator[bytes]:
    """Encode each result of the problem's dry runs separately, as a pair of its key and its value."""
    findings = problem.findings()
    dry_runs = findings.pop("_dry_runs", {})
    for entry in [*findings.items(), *dry_runs.items()]:
        with suppress(NoData):  # skip values that are not plain data, such as a model
            yield encode(entry)
