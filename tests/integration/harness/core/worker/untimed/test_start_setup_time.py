"""What an algorithm does before its first batch is off the run's clock, and is reported by itself."""

import time
from dataclasses import dataclass, fields, replace

import pytest
import torch
import torch.distributed as dist
from composed import execution, setup
from simulated_ranks import SWITCH, Ranks, compute_for, machine, program, samples

from algorithms.all_reduce import AllReduce
from algorithms.hogwild import Hogwild
from harness.core.checkpoints.attempt import Attempt, Fault, Killed
from harness.runner.program.making import make_program

ROWS = ("problem.synthetic_samples=2000", "problem.synthetic_features=200", "budget.observations=1")
SLEEP_S = 0.2


@dataclass(frozen=True)
class Own(Ranks):
    """A user's algorithm, which knows nothing of the set-up."""

    def train(self, worker, problem):
        self.body(worker)


def execute_body(body, fault=None, **options):
    """Run a function on two simulated workers, with a budget of eight samples of a second each."""
    own = replace(program(body, 8, (8,)), algorithm=Own(0.1, 1, body), attempt=Attempt(fault=fault))
    return machine(2, **options).execute(own, lambda samples: None)


def take_steps(worker, communicates=False):
    for batch in worker.batches(samples(1), 1):
        if communicates:
            dist.all_reduce(torch.zeros(4))
        worker.observe(torch.zeros(1), len(batch))


def set_up_and_take_steps(worker, communicates=False):
    dist.broadcast(torch.zeros(2), 0)
    compute_for(worker, 10 + 5 * worker.rank)
    take_steps(worker, communicates)


def test_the_computing_and_communication_of_an_uneven_setup_are_off_the_clock():
    done = execute_body(set_up_and_take_steps)
    assert done.metrics["time/setup_s"] == 1.5 + 15
    assert done.run_s == done.observations[-1].time_s == 4
    assert [(each.compute_s, each.comm_s, each.idle_s) for each in done.workers] == [(4, 0, 0)] * 2


@pytest.mark.parametrize(
    "options",
    [
        {"slowdowns": {1: {2.0: 3.0}}},
        {"deaths": {1: 2.5}},
        {"network": replace(SWITCH, changes={"host0.up": {6.0: 0.5}})},
    ],
)
def test_timed_events_count_from_the_end_of_the_setup(options):
    communicates = "network" in options
    plain = execute_body(lambda worker: take_steps(worker, communicates), **options)
    late = execute_body(lambda worker: set_up_and_take_steps(worker, communicates), **options)
    assert late.run_s == plain.run_s > execute_body(lambda worker: take_steps(worker, communicates)).run_s
    assert late.metrics.get("run/deaths") == plain.metrics.get("run/deaths")
    assert late.metrics["time/setup_s"] == 16.5


@pytest.mark.parametrize(("fault_s", "is_killed"), [(3.5, True), (4.5, False)])
def test_a_fault_counts_from_the_end_of_the_setup(fault_s, is_killed):
    assert isinstance(execute_body(set_up_and_take_steps, Fault(fault_s, 0)).failure, Killed) == is_killed


def test_the_clock_of_an_algorithm_does_not_jump_back():
    def body(worker):
        compute_for(worker, 10)
        begin_s = worker.clock.now()
        take_steps(worker)
        assert worker.clock.now() - begin_s == worker.timing.read_clock() == 4

    assert execute_body(body).failure is None


@pytest.mark.parametrize("starts", [True, False])
def test_training_without_batches_stays_on_the_clock(starts):
    def body(worker):
        compute_for(worker, 10)
        if starts:
            worker.timing.start_clock()
        compute_for(worker, 4)
        worker.observe(torch.zeros(1), 4)

    done = execute_body(body)
    assert (done.run_s, done.metrics.get("time/setup_s")) == ((4, 10) if starts else (14, None))


def test_a_worker_may_wait_for_the_training_of_another_before_its_first_batch():
    def body(worker):
        if worker.rank == 1:
            dist.recv(torch.zeros(2), 0)
        take_steps(worker)
        if worker.rank == 0:
            dist.send(torch.zeros(2), 1)

    assert execute_body(body).run_s == 8 + 1.5


def test_the_throughput_of_hogwild_does_not_depend_on_the_budget():
    run = ["algorithm=hogwild", "problem=matrix_completion", "hardware=sim_cpu", "budget.observations=1"]
    run += ["problem.synthetic_users=35000", "problem.synthetic_items=5000", "problem.synthetic_ratings=100000"]
    short, long = (execution(*run, f"budget.epochs={epochs}") for epochs in (1, 5))
    assert long.run_s == pytest.approx(5 * short.run_s, rel=0.03)
    assert long.metrics["time/setup_s"] == short.metrics["time/setup_s"] > 0


class SlowSetup:
    """Lets the last worker of an algorithm set up slowly."""

    def train(self, worker, problem):
        time.sleep(SLEEP_S * worker.rank)
        super().train(worker, problem)
        worker.measure("whole_s", time.perf_counter() - worker._place.clock.start_s)


class SlowHogwild(SlowSetup, Hogwild):
    """Runs on threads."""


class SlowAllReduce(SlowSetup, AllReduce):
    """Runs on processes."""


@pytest.mark.parametrize(("name", "kind"), [("hogwild", SlowHogwild), ("all_reduce", SlowAllReduce)])
def test_the_setup_of_real_workers_is_off_the_clock(name, kind):
    own = setup(f"algorithm={name}", "hardware=cpu", "hardware.num_workers=2", "budget.epochs=1", *ROWS)
    algorithm = kind(**{each.name: getattr(own.algorithm, each.name) for each in fields(own.algorithm)})
    done = own.machine.execute(replace(make_program(own), algorithm=algorithm), lambda samples: None)
    assert done.metrics["time/setup_s"] >= SLEEP_S
    assert 0 < done.observations[-1].time_s <= done.metrics["whole_s_max"] - done.metrics["time/setup_s"]
