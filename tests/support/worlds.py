"""Worlds of ranks for tests: rank 0 in the test's own process, or all of them as a launcher would start them."""

import gc
import json
import os
import pickle
import socket
import subprocess
import sys
import tempfile
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import torch
from commands import ROOT, Python, skip_without_linux
from patience import PATIENCE_S
from torch.distributed import distributed_c10d

from hardware.real.workers.fork_server import start_fork_server
from hardware.real.world.follower import follow
from hardware.real.world.job import COMPONENTS, WorldJob
from hardware.real.world.leader import dismiss
from hardware.real.world.world import find_world
from hardware.real.world.world_store import store_of
from harness.commands.run.joining import DRY_RUN_RESULTS


def free_port():
    with closing(socket.socket()) as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def by_hand(size, port, rank=0):
    """The environment of a rank, as torchrun would set it without a store of its own."""
    numbers = {"RANK": rank, "LOCAL_RANK": rank, "WORLD_SIZE": size, "MASTER_PORT": port}
    return {"MASTER_ADDR": "127.0.0.1", **{name: str(number) for name, number in numbers.items()}}


@contextmanager
def world(size):
    """A block in which this process is rank 0 of a world, whose other ranks come from the fork server.

    They have no command line, and read their components from a file.
    """
    skip_without_linux("hardware=torchrun")
    distributed_c10d._world.group_count = 0  # a failed `init_process_group` has counted, and groups are named by it
    environment, context = by_hand(size, free_port()), start_fork_server([])
    own, before = find_world(environment), dict(os.environ)
    worlds = [replace(own, rank=rank, hosts_store=False) for rank in range(1, size)]
    file, job_of = tempfile.NamedTemporaryFile(), WorldJob.of  # noqa: SIM115 - closed below
    others = [context.Process(target=_be, args=(each, file.name)) for each in worlds]

    def written(crew, program, clocks):
        bare = replace(program, problem=replace(program.problem).starting_from(program.problem._weights_file))
        components = pickle.dumps({name: getattr(bare, name) for name in COMPONENTS})
        Path(file.name).write_bytes(pickle.dumps((sys.path, components)))
        return job_of(crew, program, clocks)

    os.environ.update(environment)
    for process in others:
        process.start()
    try:
        with patch.object(WorldJob, "of", written):
            yield
    finally:
        dismiss(own, 0)
        for process in others:
            process.join(PATIENCE_S)
            if process.is_alive():
                process.kill()
            process.close()
        close_store()
        file.close()
        os.environ.clear()
        os.environ.update(before)


def close_store():
    """Let go of the store that this process has opened: groups of torch hold on to it in circles."""
    store_of.cache_clear()
    gc.unfreeze()  # a rank leaves the store frozen if the test has frozen anything before
    gc.collect()


def _be(world, file):
    def own(job):
        sys.path[:], components = pickle.loads(Path(file).read_bytes())
        components = pickle.loads(components)
        components["problem"] = job.informed(components["problem"], DRY_RUN_RESULTS)
        return job.program(world.rank, **components)

    os._exit(follow(world, own))


def clean_environment():
    strangers = ("WANDB", "HYDRA", "TWINCLOCK", "SLURM", "MASTER", "TORCHELASTIC")
    kept = {key: value for key, value in os.environ.items() if not key.startswith(strangers)}
    return {**kept, "COLUMNS": "160", "OMP_NUM_THREADS": "1"}


def torchrun(ranks, *arguments, timeout_s=PATIENCE_S):
    """The finished `torchrun --nproc-per-node <ranks> run.py *arguments`."""
    command = ["-m", "torch.distributed.run", "--nproc-per-node", ranks, ROOT / "run.py", *arguments]
    with Python(command, env=clean_environment()) as launcher:
        printed = launcher.communicate(timeout=timeout_s)
    return subprocess.CompletedProcess(command, launcher.returncode, *printed)


def together(environments, *arguments, timeout_s=PATIENCE_S, kill=None):
    """The finished processes of `python run.py *arguments`, one per environment.

    Args:
        kill: called with the processes once they run.
    """
    started = [Python([ROOT / "run.py", *arguments], env=clean_environment() | own) for own in environments]
    try:
        if kill is not None:
            kill(started)
        said = [process.communicate(timeout=timeout_s) for process in started]
    finally:
        for process in started:
            process.kill()
            process.wait()
    return [
        subprocess.CompletedProcess(process.args, process.returncode, *each)
        for process, each in zip(started, said, strict=True)
    ]


def directory(runs):
    """The one directory of a run."""
    (summary,) = Path(runs).glob("*-*-*/*/summary.json")  # by date; baselines are elsewhere
    return summary.parent


def summary(runs):
    return json.loads((directory(runs) / "summary.json").read_text())


def rows(runs):
    return [json.loads(line) for line in (directory(runs) / "history.jsonl").read_text().splitlines()]


def parameters(execution):
    return torch.stack([seen.parameters for seen in execution.observations])
