"""Asynchronous servers finish without a simulated worker that has died."""

from dataclasses import dataclass, replace

import pytest
import torch
import torch.distributed as dist
from composed import execution, setup
from own_models import executed
from small_runs import EASY
from sparse_models import Mixed, make_problem

from harness.errors import UserError, WorkerFailed
from harness.runner.program.making import make_program
from tests.integration.algorithms.parts.step.test_statistics import PROBLEM as WITH_STATISTICS
from twinclock import Algorithm, Correspondence

MACHINE = ["hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=3", "budget.observations=2"]
SQUARES = [*EASY, "budget.epochs=2", "algorithm.batch_size=5", "algorithm.learning_rate=0.05"]
SERVER = "algorithm=parameter_server"
CASES = {
    "asynchronous": [SERVER],
    "bounded": [SERVER, "algorithm.consistency=bounded_staleness", "algorithm.staleness=1", "algorithm.num_servers=2"],
    "backups": [SERVER, "algorithm.consistency=backup_workers", "algorithm.backups=1"],
    "buckets": [SERVER, "algorithm.push_buckets=2", "algorithm.pull_every=2"],
    "diloco": ["algorithm=async_diloco", "algorithm.period=3"],
    "elastic": ["algorithm=elastic_averaging", "algorithm.period=3"],
    "fedbuff": ["algorithm=fedbuff", "algorithm.num_clients=10", "algorithm.buffer_size=5", "algorithm.local_epochs=1"],
}


@pytest.mark.slow(except_for=["bounded", "diloco"], all_cases=True)
@pytest.mark.parametrize("case", CASES)
def test_the_living_spend_the_budget_and_their_last_model_is_evaluated(case):
    done = execution(*CASES[case], *SQUARES, *MACHINE, "hardware.deaths={1: 0.002, 2: 0.005}")
    assert done.failure is None
    assert [death["rank"] for death in done.metrics["run/deaths"]] == [1, 2]
    assert done.metrics["run/lost_samples"] <= 2 * 4 * 5  # each has held a period and a batch at most
    assert done.observations[-1].samples == 200 - done.metrics["run/lost_samples"]
    assert done.observations[-1].parameters.shape == (5,)  # the whole model, and no server's shard


def test_a_probe_at_the_last_sample_does_not_replace_the_last_row():
    chosen = setup(
        SERVER, *SQUARES, *MACHINE, "hardware.deaths={1: 0.002}", "target.loss=1e-9", "target.resolution=0.01"
    )
    done = chosen.machine.execute(make_program(chosen, probes=True), lambda samples: None)
    last = [seen for seen in done.observations if not seen.is_probe][-1]
    assert done.metrics["run/lost_samples"] > 0 and last.samples == 200 - done.metrics["run/lost_samples"]


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("problem", [WITH_STATISTICS, make_problem(Mixed)], ids=["statistics", "sparse"])
def test_a_death_at_any_moment_of_an_exchange_is_survived(problem):
    """BatchNorm's statistics and sparse rows follow a push in messages of their own."""
    chosen = [SERVER, "hardware/compute=fixed", "hardware=sim_ethernet", "algorithm.batch_size=2"]
    for moment in range(20):
        done, (model,) = executed(problem, *chosen, f"hardware.deaths={{1: {1.5e-4 + moment * 2e-5}}}")
        if problem is WITH_STATISTICS:
            assert model[0].num_batches_tracked >= done.observations[-1].samples // 2


@pytest.mark.slow
def test_a_search_repeats_the_job_of_a_dead_worker():
    search = ["algorithm=hyperparameter_search", "problem=digits_mlp", "budget.epochs=0.5", *MACHINE]
    expected = execution(*search).metrics["search/trials"]
    done = execution(*search, "hardware.deaths={0: 0.003}")
    assert done.failure is None and done.metrics["search/trials"] == expected
    assert done.metrics["run/lost_samples"] == 0


@dataclass(frozen=True)
class Counting(Algorithm):
    """A user's server, which knows nothing of deaths."""

    synchronous = False

    def servers(self):
        return 1

    def train(self, worker, problem):
        for batch in worker.batches(problem, self.batch_size):
            dist.send(torch.tensor([len(batch)]), worker.num_workers)
            dist.recv(torch.zeros(1), worker.num_workers)
        dist.send(torch.tensor([0]), worker.num_workers)

    def serve(self, worker, problem):
        workers = Correspondence(worker, torch.tensor([0]))
        for _ in range(worker.num_workers):
            workers.expect()
        while workers.expected:
            source, samples = workers.receive()
            if samples:
                worker.observe(torch.zeros(5), int(samples))
                workers.send(source, torch.zeros(1))
                workers.expect()
        workers.close()


def count_with(deaths):
    composed = setup(SERVER, *SQUARES, *MACHINE, f"hardware.deaths={deaths}")
    program = replace(make_program(composed), algorithm=Counting(0.1, 5))
    return composed.machine.execute(program, lambda samples: None)


def test_a_users_server_finishes_unless_all_workers_die():
    assert count_with("{0: 0.002}").observations[-1].samples >= 195
    failure = count_with("{0: 0.001, 1: 0.002, 2: 0.003}").failure
    assert isinstance(failure, WorkerFailed) and "died" in str(failure)


def test_a_replay_with_deaths_is_refused():
    with pytest.raises(UserError, match=r"replay=earlier.*hardware\.deaths: leave out"):
        setup(SERVER, *SQUARES, *MACHINE, "hardware.deaths={1: 0.002}", "replay=earlier")
