"""The calls of torch.distributed give plain gloo's values, at float64 to 1e-12, in scripts and in algorithms."""

import json
import math
from dataclasses import replace
from functools import cache
from pathlib import Path

import parallel_programs
import pytest
from commands import forked_torchrun, module
from composed import setup
from distributed_calls import Calls

from hardware.real.transport.choice import find_default_transport
from harness.runner.program.making import make_program

pytestmark = pytest.mark.linux("the launcher")

SCRIPT = Path(parallel_programs.__file__)
NUM_RANKS = [3, *(pytest.param(each, marks=pytest.mark.slow) for each in (2, 4))]
HARDWARE = {
    "simulator": ["hardware=sim_ethernet"],
    "gloo": ["hardware=cpu", "hardware.transport=gloo"],
    "shared_memory": ["hardware=cpu", "hardware.transport=shared_memory"],
}


def read_values(text):
    """Return what every rank has printed, by rank and case."""
    rows = [json.loads(line[line.index("[", 1 if line.startswith("[rank") else 0) :]) for line in text.splitlines()]
    return {(rank, case): value for rank, case, value in rows}


@cache
def run_on_plain_gloo(num_ranks):
    done = forked_torchrun(num_ranks, SCRIPT)
    assert done.returncode == 0, done.stderr
    return read_values(done.stdout)


def run_as_simulated_script(num_ranks):
    launch = ["harness.commands.launch", "--num-workers", str(num_ranks), "--log-rank", "all", "tracking=none"]
    done = module(*launch, SCRIPT)
    assert done.returncode == 0, done.stderr
    return read_values(done.stdout)


def run_as_algorithm(num_ranks, hardware, folder):
    tiny = ["problem=least_squares", "problem.samples=20", "problem.features=3"]
    run = setup("algorithm=all_reduce", *tiny, *hardware, f"hardware.num_workers={num_ranks}")
    done = run.machine.execute(replace(make_program(run), algorithm=Calls(0.1, 1, folder)), lambda samples: None)
    assert done.failure is None, getattr(done.failure, "details", "")
    return read_values("".join(path.read_text() for path in folder.glob("*.jsonl")))


def same(one, other):
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(same, one, other, strict=True))
    if isinstance(one, float) and isinstance(other, float):
        return math.isclose(one, other, rel_tol=1e-12, abs_tol=1e-15)
    return one == other


@pytest.mark.filterwarnings("ignore")  # torch warns of the deprecated calls among them
@pytest.mark.parametrize(
    "place", ["script", "simulator", pytest.param("gloo", marks=pytest.mark.slow), "shared_memory"]
)
@pytest.mark.parametrize("num_ranks", NUM_RANKS)
def test_every_parallel_program_and_collective_computes_what_it_does_on_gloo(num_ranks, place, tmp_path):
    if place == "shared_memory" and find_default_transport() == "gloo":
        pytest.skip("needs Linux on x86-64")
    expected = run_on_plain_gloo(num_ranks)
    if place == "script":
        found = run_as_simulated_script(num_ranks)
    else:
        found = run_as_algorithm(num_ranks, HARDWARE[place], tmp_path)
    assert len(expected) == len(parallel_programs.CASES) * num_ranks
    assert expected.keys() == found.keys()
    for key, value in expected.items():
        assert not isinstance(value, str), f"{key} fails on gloo: {value}"
        assert same(value, found[key]), f"{key}: plain gloo {value}, {place} {found[key]}"
