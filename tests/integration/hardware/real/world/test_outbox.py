"""Under a launcher, a rank's snapshots reach rank 0 only while the run's clock stands still, and none is lost."""

import time

import pytest
from commands import ROOT
from composed import setup
from worlds import by_hand, directory, free_port, rows, together, world

from harness.core.contract.monitor import Monitor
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
