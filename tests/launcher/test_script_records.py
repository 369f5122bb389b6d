"""A launch leaves an ordinary record: its steps, losses, scaling curve and real twin."""

import json
import os
import signal
import sys

import pytest
import torch
from commands import Python
from patience import PATIENCE_S

from hardware.launcher.common import memory_guard
from hardware.launcher.common.steps import StepCounter, StepLimitReached
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.records.index import RunIndex

WANDB = """
import types
def init():
    global run, log
    run = types.SimpleNamespace(log=lambda row: None, tags=(), define_metric=lambda key: None)
    run.config, log = types.SimpleNamespace(update=lambda *_, **__: None), run.log
    return run
"""  # W&B's service would take a second
TRAIN = """
    import time, torch, torch.distributed as dist
    import wandb
    dist.init_process_group("gloo")
    wandb.init()
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(50, 20, bias=False))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    time.sleep(0.5)
    while True:
        time.sleep(0.01)
        loss = model(torch.randn(4, 50)).square().mean()
        loss.backward()
        optimizer.step()
        wandb.log({"loss": loss, "text": "a"})
"""


@pytest.fixture
def light_wandb(tmp_path, monkeypatch):
    (tmp_path / "wandb.py").write_text(WANDB)
    monkeypatch.delitem(sys.modules, "wandb", raising=False)


def test_optimizers_that_step_in_turn_or_call_each_other_take_one_step():
    first, second, inner = (torch.optim.SGD([torch.nn.Parameter(torch.ones(1))]) for _ in range(3))

    class Outer(torch.optim.Optimizer):
        def step(self):
            inner.step()

    outer, steps = Outer([torch.ones(1)], {}), StepCounter(lambda _: None, limit=4)
    try:
        for optimizer in (first, second, outer) * 3:
            optimizer.step()
        assert steps.count == 3
        with pytest.raises(StepLimitReached):
            first.step()
    finally:
        steps.close()


@pytest.mark.slow
def test_a_list_of_ranks_gives_records_and_a_scaling_curve(launch, light_wandb, tmp_path):
    done = launch(TRAIN, "--num-workers 1,2 --steps 5")
    assert done.status == 0, done.words
    one, two = (record.summary() for record in done.records)
    assert two["progress/update"] == 5 and 0.01 < one["perf/step_s"] < two["perf/step_s"] < 0.02
    assert two["perf/idle_frac"] == pytest.approx(0.01 / two["perf/step_s_mean"], rel=0.05)  # without the first 0.5 s
    assert two["comm/bytes_per_update"] == pytest.approx(2 * 4 * 50 * 20, abs=8)  # DDP sends its order of buckets once
    assert two["speedup/throughput"] == pytest.approx(2 * one["perf/step_s"] / two["perf/step_s"])
    rows = done.records[1].rows()
    assert [row["progress/update"] for row in rows if "train/loss" in row] == [1, 2, 3, 4]
    assert (
        rows[4]["script/loss"] == two["train/loss"]
        and (done.records[1].directory / "timeline.pt.trace.json.gz").exists()
    )
    assert "each rank adds a batch" in done.words and len(RunIndex(tmp_path / "runs").entries()) == 2


@pytest.mark.slow
@pytest.mark.parametrize("forked_ranks", [False])  # these ranks start as those of users do
def test_the_real_twin_has_the_same_losses_and_bytes_and_is_paired(launch, light_wandb):
    done = launch(TRAIN, "--hardware cpu,sim_cpu --nproc-per-node 2 --steps 5")
    assert done.status == 0, done.words
    real, simulated = done.records
    losses = [[row["train/loss"] for row in record.rows()[1:5]] for record in done.records]
    assert losses[0] == pytest.approx(losses[1], rel=1e-5) and real.summary()["perf/step_s"] > 0.01
    assert real.summary()["comm/bytes_total"] == simulated.summary()["comm/bytes_total"]
    (table,) = tables(read_runs([record.directory for record in done.records])[0])
    (row,) = table.rows
    assert table.key == "perf/step_s" and row.real and row.simulated and row.errors["bytes"].signed == 0


def test_ranks_that_outgrow_this_machine_are_ended(launch, monkeypatch):
    free = iter([2**22])
    monkeypatch.setattr(memory_guard, "free_bytes", lambda: next(free, 2**19))
    done = launch("import threading; threading.Event().wait()", "--num-workers 1 --max-restarts 2")
    assert done.status == 1 and "outgrows this machine" in done.words and "--fake" in done.summary["run/error"]


@pytest.mark.slow
def test_the_scripts_own_wandb_run_is_marked_and_the_launch_has_one_too(launch, tmp_path):
    text = """
        import time, wandb
        run = wandb.init(mode="offline", tags=["mine"])
        time.sleep(20)
        wandb.log({"val": {"loss": 0.5}})
        print(run.tags, run.config["twinclock"]["hardware"], run.summary["time/virtual_s"] == 20)
    """
    done = launch(text, "--num-workers 1 tracking=wandb")
    assert done.lines[0] == "[rank0] ('mine', 'simulated') sim_ethernet True"
    assert done.summary["eval/loss"] == 0.5 and [*tmp_path.glob(f"runs/wandb/*-{done.summary['run/id']}")]


COLLECTIVES = """
    import torch, torch.distributed as dist
    import torch.distributed._functional_collectives as functional
    dist.init_process_group("gloo")
    rank, x = dist.get_rank(), torch.ones(8)
    dist.broadcast(x, 0), dist.reduce(x + 1, 1), dist.barrier(), dist.all_gather_object([None] * 2, rank)
    dist.all_gather_single(torch.empty(16), x), dist.all_to_all_single(torch.empty(8), x)
    dist.gather(x, None if rank else [x.clone(), x.clone()]), dist.scatter(x, None if rank else [x + 1, x + 2])
    dist.all_reduce(x, group=dist.new_group([0, 1]), async_op=True).wait()
    dist.send(x, 0) if rank else dist.recv(x)
    print(functional.all_reduce(x, "sum", dist.group.WORLD).sum().item(), dist.get_backend())
    dist.destroy_process_group()
"""


@pytest.mark.slow
def test_real_collectives_of_all_kinds_count_the_bytes_of_simulated_ones(launch):
    done = launch(COLLECTIVES, "--hardware cpu,sim_cpu --num-workers 2")
    real, simulated = (record.summary() for record in done.records)
    assert done.lines[0] == done.lines[1] and done.lines[0].endswith("gloo")
    assert real["comm/bytes_total"] == simulated["comm/bytes_total"] and real["perf/comm_frac"] > 0


def test_a_real_collective_starts_while_gloo_frees_the_tensors_of_the_last_one(launch):
    text = """
        import faulthandler, torch, torch.distributed as dist
        dist.init_process_group("gloo")
        for _ in range(1000):
            faulthandler.dump_traceback_later(30, exit=True)
            dist.all_to_all_single(torch.empty(8), torch.ones(8))
            dist.gather(torch.ones(8), None if dist.get_rank() else [torch.empty(8), torch.empty(8)])
        with torch.inference_mode():
            dist.all_reduce(torch.ones(1))
        dist.all_reduce(torch.ones(100, device="meta"))
        faulthandler.cancel_dump_traceback_later()
        dist.destroy_process_group()
    """
    done = launch(text, "--hardware cpu --num-workers 2")
    assert done.status == 0 and done.summary["comm/bytes_total"] == 1000 * 3 * 32 + 2 * 4
    assert done.summary["perf/overlap_frac"] == pytest.approx(0, abs=1e-6)  # all calls were synchronous


@pytest.mark.slow
def test_real_ranks_restart_and_their_failure_is_named(launch):
    text = """
        import os, signal
        if os.environ["TORCHELASTIC_RESTART_COUNT"] == "0":
            os.kill(os.getpid(), signal.SIGKILL)
        raise ValueError("no data")
    """
    done = launch(text, "--hardware cpu --num-workers 1 --max-restarts 1")
    assert done.status == 1 and done.words.endswith("error: rank 0 failed: ValueError: no data\n")
    assert [each["error"] for each in done.summary["run/restarts"]] == ["rank 0 was killed by SIGKILL"]


@pytest.mark.slow
def test_an_interrupted_real_run_keeps_its_steps(tmp_path):
    steps = "o = torch.optim.SGD([torch.ones(1)]); o.step(); o.step()"
    (tmp_path / "train.py").write_text(f"import time, torch; {steps}; print('begun'); time.sleep(600)")
    command = ["-m", "harness.commands.launch", "--hardware", "cpu", "--standalone", "tracking=files", "train.py"]
    with Python(command, cwd=tmp_path, env=os.environ) as process:
        assert process.stdout.readline() == "[rank0] begun\n"
        process.send_signal(signal.SIGINT)
        assert process.wait(PATIENCE_S) == 130
    summary = json.loads(next(tmp_path.glob("runs/*/*/summary.json")).read_text())
    assert (summary["run/status"], summary["progress/update"]) == ("interrupted", 2)
