"""A worker or server that dies, and a loss that is not finite: one clear error, soon, and what was observed is kept."""

import re

import pytest
from composed import setup
from naming import lacks
from small_runs import ALIKE, COMMON, SENDING, briefly, run, settings

from hardware.real.workers import processes
from harness.errors import Diverged, WorkerFailed
from harness.runner.program.making import make_program

SEARCH = "hyperparameter_search"  # observes when a trial ends, and takes divergence for a result
SERVED = ("parameter_server", "elastic_averaging", "federated")
DEATHS = [(algorithm, 1) for algorithm in SENDING] + [(algorithm, 2) for algorithm in SERVED]  # a worker, a server
SURVIVING = ("ad_psgd", "parameter_server", "elastic_averaging", "async_diloco", "fedbuff", SEARCH)  # a worker's death
FATAL = [(algorithm, rank) for algorithm, rank in DEATHS if rank == 2 or algorithm not in SURVIVING]
SERVER = "server 0 (rank 2)"
LONG = ["budget.epochs=2000", "budget.observations=2000", "hardware.timeout_s=20"]


def failing(algorithm, *extra):
    """What comes of a run of two workers that does not go well."""
    composed = setup(f"algorithm={algorithm}", *settings(algorithm), *COMMON, "hardware.num_workers=2", *extra)
    return composed.machine.execute(make_program(composed), lambda samples: None)


@pytest.mark.slow(except_for=["pipeline-1", "elastic_averaging-2"])
@pytest.mark.parametrize(
    ("algorithm", "rank"), [pytest.param(*each, marks=pytest.mark.slow if each[0] in ALIKE else ()) for each in FATAL]
)
def test_a_simulated_rank_that_dies_is_named(algorithm, rank):
    budget = [briefly(algorithm)] if "problem=digits_mlp" in settings(algorithm) else []
    _, _, well = run(algorithm, "sim_ethernet", 2, *budget)
    death_s = 0.7 * well.run_s
    execution = failing(algorithm, *budget, "hardware=sim_ethernet", f"hardware.deaths={{{rank}: {death_s}}}")
    assert isinstance(execution.failure, WorkerFailed)
    assert lacks(execution.failure, SERVER if rank == 2 else "rank 1", f"{death_s:.6g} s") == []
    assert 0 < len(execution.observations) < len(well.observations)


def test_a_dead_worker_is_named_by_synchronous_servers():
    chosen = ["hardware=sim_ethernet", "algorithm.consistency=synchronous", "hardware.deaths={1: 0.004}"]
    assert lacks(failing("parameter_server", *chosen).failure, "rank 1", "0.004 s") == []


FOR_REAL = ("all_reduce", "fsdp", "parameter_server", "ad_psgd", "pipeline")  # the others wait as one of these does


def for_real(algorithm, *values):
    return pytest.param(algorithm, *values, marks=() if algorithm in FOR_REAL else pytest.mark.slow)


@pytest.mark.slow(except_for=["ad_psgd-1"])
@pytest.mark.parametrize(("algorithm", "rank"), [for_real(*each) for each in DEATHS if each[0] != SEARCH])
def test_a_real_rank_that_is_killed_is_named(algorithm, rank, tmp_path):
    layered = "problem=digits_mlp" in settings(algorithm)
    target = f"problem._target_=dying.{'DyingLayers' if layered else 'Dying'}"
    victim = target, f"+problem.victim={rank}", f"+problem.pid_file={tmp_path}/pid"
    sooner = ["+problem.after_batches=40", "budget.epochs=20"] if layered else []
    execution = failing(algorithm, "hardware=cpu", *LONG, *sooner, *victim)
    who = re.escape(SERVER if rank == 2 else "worker 1")
    assert re.fullmatch(rf"{who} \(pid \d+\) was killed by signal 9 \(SIGKILL\)", str(execution.failure))
    assert len(execution.observations) > 0


@pytest.mark.slow(except_for=["all_reduce-1-1"])
@pytest.mark.parametrize(("algorithm", "rank", "timeout_s"), [("parameter_server", 2, 20), ("all_reduce", 1, 1)])
def test_a_real_rank_that_is_stopped_is_named(algorithm, rank, timeout_s, tmp_path, monkeypatch):
    """Whether it is seen before the others have given up, or thereafter."""
    monkeypatch.setattr(processes, "STOPPED_LOOKS", 2 if timeout_s > 1 else 1000)
    monkeypatch.setattr(processes, "RANKS_PER_LOOK", 1)
    victim = ["problem._target_=dying.Dying", f"+problem.victim={rank}", f"+problem.pid_file={tmp_path}/pid"]
    stopping = [f"hardware.timeout_s={timeout_s}", *victim, "+problem.signal=SIGSTOP"]
    execution = failing(algorithm, "hardware=cpu", *LONG, *stopping)
    who = re.escape(SERVER if rank == 2 else "worker 1")
    assert re.fullmatch(rf"{who} \(pid \d+\) was stopped by a signal \(SIGSTOP\), .*", str(execution.failure))
    assert len(execution.observations) > 0


LEARNING = [each for each in SENDING if each != SEARCH]
# every real worker observes in the same way: all workers, a stage and a server do for the others
SEEN = ("all_reduce", "pipeline", "parameter_server")
OBSERVED = [pytest.param(each, "cpu", marks=() if each in SEEN else pytest.mark.slow) for each in LEARNING]


@pytest.mark.slow(except_for=["ad_psgd-sim_ethernet", "all_reduce-sim_ethernet", "parameter_server-sim_ethernet"])
@pytest.mark.parametrize(
    ("algorithm", "hardware"),
    [*(for_real(each, "sim_ethernet") for each in LEARNING), *OBSERVED],
)
def test_weights_that_are_not_finite_end_the_run(algorithm, hardware):
    execution = failing(algorithm, f"hardware={hardware}", "algorithm.learning_rate=1e300")
    assert isinstance(execution.failure, Diverged) and "algorithm.learning_rate" in str(execution.failure)
    assert len(execution.observations) > 0
