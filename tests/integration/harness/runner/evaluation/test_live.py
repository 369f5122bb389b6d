"""Rows appear while a run goes on, their evaluation is off the clock, and snapshots are freed."""

import io
import time
from dataclasses import dataclass, replace

import composed
import pytest
import torch
from lasting import outcome_of, small
from own_models import Architecture, Own, problem_of
from worlds import world

from algorithms.base import Algorithm
from hardware.real.control.counters import LocalCounters
from hardware.real.control.pauses import PauseFlag, Pauses, may_postpone_pauses
from hardware.real.timing.host_clock import HostClock
from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import Observation
from harness.core.serialization.spool import MAPPED_BYTES, SnapshotPacker, TensorFile, Unpacker, release_pages, spooled
from harness.records.record import Record
from harness.runner.evaluation import live
from harness.runner.evaluation.cancelling import Cancelled, Cancelling
from harness.runner.evaluation.curves import Curves
from harness.runner.program.making import make_program

EVALUATION_S = 0.2


@dataclass(frozen=True)
class WaitsForRows(Algorithm):
    """Takes one step, and then batches of no samples until the history has the row of that step."""

    synchronous = True
    decentralised = True
    history: str = ""
    in_threads: bool = False

    def releases_gil(self, problem):
        return self.in_threads

    def train(self, worker, problem):
        model = problem.build_model(worker.device, worker.seed)
        for step, batch in enumerate(worker.batches(problem, self.batch_size)):
            worker.timing.idle(0.001)  # a step takes time
            worker.observe(model, len(batch))
            worker.barrier()
            while step == 0 and len(Record(self.history).rows()) < 2:
                next(worker.sampler.batches_of(batch, len(batch)))
                worker.timing.idle(0.001)


@dataclass(frozen=True)
class SlowToEvaluate(Own):
    def evaluate(self, model):
        time.sleep(EVALUATION_S)
        return super().evaluate(model)


@pytest.mark.slow(except_for=["sim_ethernet", "threads", "torchrun"])
@pytest.mark.parametrize("workers", ["sim_ethernet", "cpu", "threads", "torchrun"])
def test_an_evaluation_row_is_written_while_the_workers_pause(workers, tmp_path, monkeypatch):
    monkeypatch.setattr(live, "EVERY_S", 0.0)
    width = 600 if workers == "torchrun" else 4  # its large snapshots go in chunks
    problem, console = problem_of(Architecture(width), "float32", SlowToEvaluate), io.StringIO()
    hardware = f"hardware={'cpu' if workers == 'threads' else workers}"
    with world(2) if workers == "torchrun" else io.StringIO():
        setup = small(hardware, "budget.observations=2", "algorithm.batch_size=15", problem=problem)
        setup = replace(setup, algorithm=WaitsForRows(0.1, 15, tmp_path, workers == "threads"))
        outcome = outcome_of(setup, tmp_path, console=console)
    assert outcome.failure is None and ["train/loss" in row for row in outcome.rows] == [True] * 3
    written, (_, middle, last) = Record(tmp_path).rows(), outcome.rows
    assert written[1]["train/loss"] == middle["train/loss"]
    assert written[1]["time/left_s"] == pytest.approx(written[1]["time/run_s"], rel=1e-12)
    if workers != "sim_ethernet":  # two models were evaluated between these rows
        run_s, wall_s = (last[key] - middle[key] for key in ("time/run_s", "time/wall_s"))
        assert wall_s - run_s >= 2 * EVALUATION_S
    assert not [*tmp_path.glob(".snapshot*")]


def test_the_tracker_gets_each_row_once():
    class Tracker(list):
        log = list.extend

    curves, rows = Curves(tracker=(tracker := Tracker())), [{"progress/sample": each} for each in range(4)]
    curves.add(rows[0])
    curves.add(rows[1])
    curves.rewind(rows[:1])
    curves.track(rows)
    assert tracker == rows


class Evaluating(Monitor):
    def __init__(self, flag):
        self.flag, self.reasons, self.cancelling = flag, [], Cancelling()

    def wants_pause(self):
        return True

    def evaluate(self):
        with pytest.raises(Cancelled), self.cancelling.possible():
            time.sleep(100)
        assert self.flag.is_raised  # a worker that is a thread would draw from the evaluation's generators

    def cancel_evaluation(self):
        self.cancelling.cancel()

    def give_up_pauses(self, reason):
        self.reasons.append(reason)


def test_workers_leave_a_pause_before_their_collectives_would_time_out():
    flag, counters = PauseFlag(), LocalCounters()
    monitor = Evaluating(flag)
    pauses = Pauses(flag, counters, monitor, num_workers=1, timeout_s=0.02)
    pauses.look()
    assert flag.is_raised and not pauses.spans  # it waits for the worker
    counters.add("paused", 1)
    pauses.look()
    assert not flag.is_raised and len(pauses.spans) == 1
    assert "hardware.timeout_s=0.02" in monitor.reasons[0]


@pytest.mark.parametrize(
    ("options", "is_postponed"),
    [
        (["algorithm=parameter_server"], True),
        (["algorithm=parameter_server", "budget.seconds=100"], True),
        (["algorithm=parameter_server", "budget.until_target=true", "target.loss=1.0"], False),
        (["algorithm=parameter_server", "budget.patience=2"], False),
        (["algorithm=all_reduce"], False),
    ],
)
def test_a_pause_of_asynchronous_workers_is_postponed_unless_it_may_end_the_run(options, is_postponed):
    program = make_program(composed.setup("problem=digits_mlp", "hardware=cpu", *options))
    flag, counters = PauseFlag(), LocalCounters()
    monitor = Monitor(lambda samples: None)
    monitor.wants_pause = lambda: True
    pauses = Pauses(flag, counters, monitor, num_workers=2, timeout_s=300, may_postpone=may_postpone_pauses(program))
    pauses.look()
    for _ in range(2):
        time.sleep(0.05)
        counters.add("paused", 1)
        pauses.look()
    assert len(pauses.spans) == 1
    pauses.look()
    assert flag.is_raised != is_postponed


def test_suspending_the_whole_run_counts_once_whether_a_worker_sleeps_or_is_blocked():
    flag, start_s = PauseFlag(), time.perf_counter()
    sleeping, blocked = HostClock(start_s, flag.stopped_s), HostClock(start_s, flag.stopped_s)
    with sleeping.stopped():
        flag.lower(1000.0)
    assert 0 < sleeping.now() < 500 and blocked.now() < -500


def test_large_tensors_are_passed_in_files_and_a_shards_indices_only_once(tmp_path):
    values, packer, unpacker = torch.rand(MAPPED_BYTES // 4), SnapshotPacker(), Unpacker()
    sent = Observation(1.0, 2.0, 3, 4, values, 0, 0, torch.arange(len(values)), {0: {"mean": torch.ones(2)}})
    for files in (2, 1):
        packed, tensors = packer.pack(sent)
        received = unpacker.unpack(packed, [TensorFile.of(each, tmp_path) for each in tensors])
        assert len(tensors) == files and len(packed) < 2000 and not [*tmp_path.iterdir()]
        torch.testing.assert_close(vars(received), vars(sent), rtol=0, atol=0)
    for each in (spooled(sent, tmp_path).parameters, values.clone()):  # only the pages of a file are given back
        release_pages(each[1000:])
        assert torch.equal(each, values)
