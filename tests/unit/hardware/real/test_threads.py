"""Workers as threads."""

import os
import signal
import threading
import time

import pytest
import torch
from naming import lacks
from patience import PATIENCE_S

from hardware.real.cores.placement import prove
from harness.environment.system import allowed_cpus
from harness.errors import UserError, WorkerFailed
from harness.state.building import seeded_and_watched
from harness.state.random_streams import forked_generators
from tests.support.toys import (
    StuckWithLock,
    Wild,
    WildHelped,
    WildLingering,
    WildOdd,
    WildPublishing,
    WildRaises,
    WildStuck,
    WildStuckAndHelperRaises,
    WildStuckAndRaises,
    machine,
    no_progress,
    program,
)


def test_one_thread_equals_the_kernel_alone():
    trained = program(Wild, budget=128)
    weights = torch.zeros(1, dtype=torch.float64)
    order = trained.data.sequence(trained.data.share(64, 128, 0, (0,)), 128, trained.seed)
    trained.problem.kernel(weights, order, 0.1)
    execution = machine(1).execute(trained, no_progress)
    assert torch.equal(execution.observations[-1].parameters, weights)
    assert execution.facts["workers"] == "threads"


def test_two_threads_share_one_model_and_the_budget():
    execution = machine(2).execute(program(Wild), no_progress)
    assert [seen.samples for seen in execution.observations] == [64, 128, 192, 256]
    assert execution.observations[-1].updates == 256
    assert 20 < execution.observations[-1].parameters.item() < 45  # the mean is 31.5
    for worker in execution.workers:
        assert 0 <= worker.compute_s < worker.finish_s <= execution.run_s  # one may have done it all
        assert (worker.comm_s, worker.idle_s, worker.sent_bytes, worker.peak_bytes) == (0.0, 0.0, 0, None)


def test_the_facts_say_where_the_page_of_the_model_is_or_why_that_is_unknown():
    placement = machine(2).execute(program(Wild), no_progress).facts["placement"]["model"]
    assert placement["policy"] == "first_touch"
    pages_of_probe = prove(torch.ones(1))
    if isinstance(pages_of_probe, str):  # Docker denies move_pages, and macOS lacks it
        assert placement["pages_by_node"] == pages_of_probe
    else:
        ((node, num_pages),) = placement["pages_by_node"].items()
        assert node.isdigit() and num_pages == 1


@pytest.fixture
def seen(monkeypatch, build_machine):
    """The CPUs of every worker of `Wild`, by rank; both get a batch, however late one of them comes."""
    build_machine()
    seen = {}

    def interfere(self, worker):
        if worker.rank not in seen:
            seen[worker.rank] = allowed_cpus()
            worker.barrier()

    monkeypatch.setattr(Wild, "interfere", interfere)
    return seen


@pytest.mark.linux("pinning")
def test_each_thread_is_pinned(seen):
    two = machine(2)
    two.execute(program(Wild), no_progress)
    assert [tuple(cpus) for _, cpus in sorted(seen.items())] == [seat.cpus for seat in two.topology.seats(2)]


def test_unpinned_threads_may_run_anywhere(seen):
    execution = machine(2, pinning=False).execute(program(Wild), no_progress)
    assert seen == dict.fromkeys(range(2), allowed_cpus())
    assert execution.facts["pinning"] is None


def call_in_two_threads(function, monkeypatch):
    """Let two workers call a function of their problem at the same time, and return the results."""
    results = []
    train = Wild.train

    def call_and_train(self, worker, problem):
        worker.barrier()
        results.append(function(problem))
        train(self, worker, problem)

    monkeypatch.setattr(Wild, "train", call_and_train)
    assert machine(2).execute(program(Wild), no_progress).failure is None
    return results


def test_threads_build_the_model_of_their_seed_from_the_global_generator(monkeypatch):
    @seeded_and_watched
    def build_model(problem, device, seed):
        time.sleep(0.05)  # the other thread would seed the generator meanwhile
        return torch.nn.Linear(4, 1)

    models = call_in_two_threads(lambda problem: build_model(problem, "cpu", 3), monkeypatch)
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(3)
        expected = torch.nn.Linear(4, 1).weight
    assert [torch.equal(model.weight, expected) for model in models] == [True, True]


def test_one_thread_at_a_time_copies_or_sets_the_global_generator(monkeypatch):
    """In torch's own functions, an overlap can deadlock the whole process."""
    inside = set()
    most_inside = []

    def slow_down(function):
        def call(*arguments):
            inside.add(threading.get_ident())
            time.sleep(0.02)
            most_inside.append(len(inside))
            inside.remove(threading.get_ident())
            return function(*arguments)

        return call

    def fork_generators(problem):
        with forked_generators(0):
            pass

    for name in ("get_rng_state", "set_rng_state"):
        monkeypatch.setattr(torch, name, slow_down(getattr(torch, name)))
    call_in_two_threads(fork_generators, monkeypatch)
    assert max(most_inside) == 1


def test_the_failure_of_one_thread_ends_all_workers():
    execution = machine(2).execute(program(WildRaises, budget=10**6, milestones=[4, 10**6]), no_progress)
    assert isinstance(execution.failure, WorkerFailed)
    assert lacks(execution.failure, "worker 1", "ZeroDivisionError: by design") == []
    assert "ZeroDivisionError" in execution.failure.details
    assert execution.workers == []


def test_snapshots_published_before_a_failure_are_kept():
    execution = machine(2).execute(program(WildPublishing), no_progress)
    assert lacks(execution.failure, "worker 1", "ZeroDivisionError: by design") == []
    values = {"toy/rank_mean": 0.5, "toy/rank_p95": 1, "toy/rank_max": 1, "toy/rank_hist": [1, 1]}
    assert execution.metrics == {**values, "toy/said": "so far"}


def test_threads_that_share_different_tensors_get_an_error():
    execution = machine(2).execute(program(WildOdd), no_progress)
    assert isinstance(execution.failure, UserError)
    assert "worker 0 shares 'model 0'" in str(execution.failure)
    assert "worker 1 shares 'model 1'" in str(execution.failure)


def test_background_activities_run():
    execution = machine(2).execute(program(WildHelped), no_progress)
    assert execution.observations[-1].parameters.tolist() == [1.0, 1.0]


def test_a_worker_finishes_before_its_background_activities():
    execution = machine(1).execute(program(WildLingering), no_progress)
    assert execution.workers[0].finish_s < execution.metrics["toy/background_end_s_max"]


@pytest.fixture
def stuck(monkeypatch):
    """Lets worker 1 of `WildStuck` loop until the test is over."""
    monkeypatch.setattr("hardware.real.threads.GRACE_S", 0.5)
    WildStuck.looping.clear()
    WildStuck.released.clear()
    yield
    WildStuck.released.set()
    for thread in threading.enumerate():
        if thread.name.startswith("worker"):
            thread.join(PATIENCE_S)
            assert not thread.is_alive()


@pytest.mark.usefixtures("stuck")
@pytest.mark.parametrize(
    ("algorithm", "who"),
    [(WildStuckAndRaises, "worker 0"), (WildStuckAndHelperRaises, "a background activity of worker 1")],
)
def test_a_thread_that_cannot_be_stopped_is_abandoned(algorithm, who):
    failure = machine(2).execute(program(algorithm, budget=10**6, milestones=[10**6]), no_progress).failure
    assert isinstance(failure, WorkerFailed)
    assert lacks(failure, f"{who} raised ZeroDivisionError: by design", "worker 1 did not stop") == []
    assert "ZeroDivisionError" in failure.details


@pytest.mark.usefixtures("stuck")
def test_a_worker_that_waits_for_a_stuck_workers_lock_still_ends():
    failure = machine(2).execute(program(StuckWithLock), no_progress).failure
    assert lacks(failure, "activity of worker 1 raised ZeroDivisionError: by design", "worker 1 did not stop") == []


@pytest.mark.usefixtures("stuck")
def test_an_interrupt_ends_the_run_although_a_worker_is_stuck():
    def interrupt(samples):
        if WildStuck.looping.is_set():  # before that, the worker could still stop
            os.kill(os.getpid(), signal.SIGINT)

    endless = program(WildStuck, budget=10**6, milestones=[10**6])  # worker 0 could finish a short run alone
    failure = machine(2).execute(endless, interrupt).failure
    assert isinstance(failure, KeyboardInterrupt)
    assert ["worker 1 did not stop" in note for note in failure.__notes__] == [True]


def test_torchs_thread_count_is_restored_after_the_run():
    before = torch.get_num_threads()
    machine(2, intra_op_threads=1).execute(program(Wild), no_progress)
    assert torch.get_num_threads() == before


def test_an_interrupt_ends_the_threads_and_is_returned_as_the_failure():
    def interrupt(samples):
        os.kill(os.getpid(), signal.SIGINT)

    execution = machine(2).execute(program(Wild, budget=10**6, milestones=[10**6]), interrupt)
    assert isinstance(execution.failure, KeyboardInterrupt)
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("worker")]


def test_progress_is_reported():
    seen = []
    machine(2).execute(program(Wild, budget=20000, milestones=[20000]), seen.append)
    assert seen == sorted(seen) and seen[-1] == 20000
