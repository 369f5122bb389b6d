"""`worker.off_the_clock` and the notes of `worker.measure` on simulated ranks."""

import pytest
import torch
import torch.distributed as dist
from simulated_ranks import compute_for, execute, machine, program, results

from harness.core.contract.monitor import Monitor
from harness.errors import TwinclockError
from harness.runner.evaluation.measured import MeasuredColumns
from harness.state.building import watch


def test_collectives_of_any_group_cost_nothing_and_keep_each_ranks_time():
    def body(worker):
        pair = dist.new_group([0, 2])
        compute_for(worker, worker.rank + 1)
        value = torch.tensor([float(worker.rank)])
        with worker.off_the_clock():
            compute_for(worker, 50)
            worker.clock.now()
            dist.all_reduce(value)
            if worker.rank != 1:
                dist.all_reduce(value, group=pair)
            dist.barrier()
        return value.item(), worker.clock.now()

    assert results(body, 3) == [(6, 1), (3, 2), (6, 3)]
    assert [report.sent_bytes for report in execute(body, 3).workers] == [0, 0, 0]


def test_running_statistics_are_kept():
    def body(worker):
        model = torch.nn.BatchNorm1d(2)
        watch(model, seed=0)
        with worker.off_the_clock():
            model(torch.randn(4, 2))
        return model.running_mean.tolist(), int(model.num_batches_tracked)

    assert results(body, 1) == [([0, 0], 0)]


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda worker: dist.send(torch.ones(1), 1 - worker.rank), "no send or recv: use dist.all_gather"),
        (lambda worker: worker.observe(torch.ones(1), 1), "worker.observe .*call it outside"),
        (lambda worker: worker.barrier(), "worker.barrier .*call it outside"),
        (lambda worker: worker.rank or dist.barrier(), "all ranks of its group must call"),
        (lambda worker: dist.all_reduce(torch.ones(1 + worker.rank)), r"disagree.*float32\[1\].*float32\[2\]"),
        (lambda worker: worker.measure("toy/text", "a"), "toy/text.*must be given a number"),
    ],
)
def test_what_cannot_be_off_the_clock_is_refused(call, message):
    def body(worker):
        with worker.off_the_clock():
            call(worker)

    with pytest.raises(TwinclockError, match=message):
        results(body, 2)


def test_asynchronous_values_go_to_the_row_of_their_step():
    """Ranks 0 and 1 take turns with steps 1 to 8. Rank 2 observes nothing, and measures during each step."""

    def body(worker):
        for turn in range(8 if worker.rank == 2 else 4):
            if worker.rank == 2:
                worker.timing.idle(1 if turn else 0.5)
                worker.memory.count_writes(0)  # the other ranks catch up
                worker.measure("beside", turn + 1)
            else:
                worker.timing.idle(2 if turn else worker.rank + 1)
                worker.measure("step", 2 * turn + worker.rank + 1)
                worker.observe(torch.ones(1), samples=1)

    columns = MeasuredColumns(print)
    monitor = Monitor(lambda samples: None)
    monitor.add_note = columns.add_note
    assert machine(3).execute(program(body, budget=8, milestones=(3, 5, 8)), monitor).failure is None
    rows = [{"progress/sample": samples} for samples in (0, 3, 5, 8)]
    columns.fill_rows_(rows, bool)
    assert [row["step"] for row in rows[1:]] == [row["beside"] for row in rows[1:]] == [2, 4.5, 7]
