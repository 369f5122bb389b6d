"""Old arguments of the ranks under torchrun, which got their program from rank 0 as a pickle.

A job from the store never has a pickle: `Decoder` calls no constructor, and accepts only today's fields. A rank builds
the program of such a job from its own command line.
"""

import pickle
import sys
from functools import partial
from typing import Any, NoReturn

from hardware.real.workers.crew import Crew
from hardware.real.world import member
from hardware.real.world.job import Job
from hardware.real.world.member import StoreLine
from hardware.real.world.snapshots import SnapshotSender, following_flag
from hardware.real.world.world_store import WorldStore
from harness.commands.run.following import _build_typed_program, following
from harness.core.program.program import Program
from harness.deprecated.old_calls import only_if


def init_job(
    self: Job, crew: Crew, names: list[str], pickled: bytes, path: list[str], clocks: list[str], saves: bool = False
) -> None:
    """Build the job of a program that the caller has pickled. The pickle stays in this process."""
    sys.path += [folder for folder in path if folder not in sys.path]
    job = Job.of(crew, pickle.loads(pickled), clocks)
    vars(self).update(vars(job), names=names, pickled=pickled, path=path, saves=saves)


def init_job_with_trials(
    self: Job,
    crew: Crew,
    names: Any,
    settings: Any,
    num_samples: int,
    rest: bytes,
    trials: Any,
    path: Any,
    clocks: Any,
    saves: bool,
) -> None:
    """Build a job whose dry runs are given under their old name."""
    Job.__init__(self, crew, names, settings, num_samples, rest, trials, path, clocks, saves)


JOB_ADAPTERS = (init_job, init_job_with_trials)


def unpack_program(self: Job) -> Program:
    """Return the program from which this process has built a job."""
    if "pickled" not in vars(self):
        raise TypeError(
            "Job.program() without arguments was removed: a job holds no code, "
            "so call job.program(rank, algorithm=..., problem=..., data=...)"
        )
    return pickle.loads(vars(self)["pickled"])


def init_store_line(self: StoreLine, store: WorldStore, rank: int, job: Job) -> None:
    """Build a rank's connection, which sends its snapshots through the store and follows rank 0's pauses."""
    StoreLine.__init__(self, store, rank, job, SnapshotSender(store, rank).send, following_flag(store))


@only_if(lambda program: not callable(program))
def work(job: Job, rank: int, line: StoreLine, store: WorldStore, program: Program | None = None) -> None:
    """Run one rank with the given program, or else with that of the job or of this process's command line."""
    build_program = unpack_program if "pickled" in vars(job) else partial(_build_typed_program, rank, sys.argv[1:])
    member.work(job, rank, line, store, lambda job: program or build_program(job))


def follow(world: Any) -> int:
    """Run a rank other than 0 with the settings of this process's command line, and return its exit status."""
    return following(world, sys.argv[1:])


def _refuse_pickled(self: Job) -> NoReturn:
    raise AttributeError("Job.pickled was removed: a job holds no code, and Job.settings describes its components")


pickled = property(_refuse_pickled)
