"""Under a launcher, a rank's snapshots reach rank 0 only while the run's clock stands still, and none is lost."""

import time

import pytest
import torch
import torch.distributed as dist
from commands import ROOT
from composed import setup
from worlds import by_hand, directory, free_port, rows, together, world

from hardware.real.world.outbox import Outbox, request_hand_over
from hardware.real.world.world_store import WorldStore
from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import Observation
from harness.runner.program.making import make_program

LOCAL_SGD = ["algorithm=local_sgd", "algorithm.period=2", "hardware=torchrun"]
SHORT = [*LOCAL_SGD, "problem=digits_mlp", "budget.steps=8", "budget.observations=4", "tracking=none"]


class Arrivals(Monitor):
    """Records the host time at which each snapshot of rank 1 arrives. It never wants a pause."""

    def __init__(self):
        super().__init__(lambda samples: None)
        self.arrivals_s = []

    def keep(self, observation):
        if observation.member == 1:
            self.arrivals_s.append(time.perf_counter())
        return observation


def test_no_snapshot_is_sent_while_a_rank_trains():
    monitor = Arrivals()
    with world(2):
        run = setup(*SHORT)
        execution = run.machine.execute(make_program(run), monitor)
    assert execution.failure is None
    assert len(monitor.arrivals_s) == len(execution.observations) / 2 >= 4
    assert min(monitor.arrivals_s) > max(snapshot.host_s for snapshot in execution.observations)


def test_a_closed_hand_over_leaves_the_other_snapshots_for_the_next():
    """Rank 0 closes it after SIGTERM, since the ranks have only seconds to save their checkpoint."""
    store = WorldStore(dist.HashStore())
    sent = []

    def send_and_close(snapshot):
        sent.append(snapshot.samples)
        with request_hand_over(store, 0):
            pass

    outbox = Outbox(store, 1, send_and_close)
    for samples in (1, 2, 3):
        outbox.add(Observation(0.0, 0.0, samples=samples, updates=samples, parameters=torch.zeros(1)))
    with request_hand_over(store, 0):
        outbox.answer(0)
    assert sent == [1]
    with request_hand_over(store, 1):
        outbox.answer(1)
    assert sent == [1, 2, 3]


SLOW_LINK = """
import time

from hardware.real.world import snapshots
from harness.problems.built_in.least_squares import LeastSquares

claim_key = snapshots._claim_key
snapshots._claim_key = lambda store: time.sleep(0.5) or claim_key(store)  # every message takes half a second
"""


@pytest.mark.slow
@pytest.mark.linux("hardware=torchrun")
def test_the_rows_before_a_divergence_arrive_on_a_slow_link(tmp_path):
    (tmp_path / "slow_link.py").write_text(SLOW_LINK)
    problem = ["problem=least_squares", "problem._target_=slow_link.LeastSquares", "algorithm.learning_rate=1e3"]
    budget = ["budget.steps=32", "budget.observations=32"]
    files = ["--config-dir", str(tmp_path), "tracking=files", "baseline=none", f"runs_dir={tmp_path}"]
    port = free_port()
    leader, _ = together([by_hand(2, port, rank) for rank in range(2)], *files, *LOCAL_SGD, *problem, *budget)
    assert leader.returncode == 1 and "nan or infinite" in leader.stderr, leader.stderr
    assert len(rows(tmp_path)) > 5, leader.stderr  # more than the link carries in the first second


@pytest.mark.slow
@pytest.mark.linux("hardware=torchrun")
def test_the_rows_before_a_checkpoint_outlive_a_killed_rank(tmp_path):
    problem = ["problem=least_squares", "problem.samples=100", "problem.features=5", "algorithm.batch_size=5"]
    problem += ["problem._target_=dying.Dying", "+problem.victim=1", f"+problem.pid_file={tmp_path}/pid"]
    budget = ["budget.epochs=100", "budget.observations=100", "checkpoint.every_epochs=10"]
    files = ["--config-dir", str(ROOT / "tests/support"), "tracking=files", "baseline=none", f"runs_dir={tmp_path}"]
    port = free_port()
    leader, _ = together([by_hand(2, port, rank) for rank in range(2)], *files, *LOCAL_SGD, *problem, *budget)
    assert leader.returncode == 1 and [*directory(tmp_path).glob("checkpoints/*")], leader.stderr
    epochs = [row["progress/epoch"] for row in rows(tmp_path)]
    assert epochs[:21] == list(range(21))  # the rank is killed in epoch 25
