"""Scripts that start their own ranks: the parent runs once, and each spawn is simulated or measured."""

from functools import partial
from multiprocessing import Process
from textwrap import dedent

import pytest
import torch.distributed as dist
from commands import module

from hardware.launcher.common.spawning import is_a_rank

HEAD = """
    import os, sys, time
    import torch, torch.distributed as dist, torch.multiprocessing as mp

    def setup(rank, size):
        dist.init_process_group("gloo", rank=rank, world_size=size)

    def train(rank, size, steps):
        setup(rank, size)
        weight = torch.nn.Parameter(torch.ones(256))
        optimizer = torch.optim.SGD([weight], lr=0.1)
        for _ in range(steps):
            time.sleep(0.001 * size)
            weight.grad = torch.ones(256)
            dist.all_reduce(weight.grad)
            optimizer.step()
        dist.destroy_process_group()
"""
SHARES = """
    def work(rank, size, batch, results, queue, table):
        setup(rank, size)
        total = batch + rank
        dist.all_reduce(total)
        results[rank], table[rank] = total, torch.rand(()).item()
        queue.put((rank, torch.cuda.device_count(), os.environ["MINE"], torch.full((), rank, device=rank).item()))
        time.sleep(10)

    if __name__ == "__main__":
        print("parent", torch.cuda.device_count(), file=open("runs.txt", "a"), flush=True)
        os.environ["MINE"] = "passed"
        batch, results = torch.randn(2), torch.zeros(3, 2).share_memory_()
        queue, began = mp.get_context("spawn").SimpleQueue(), time.perf_counter()
        with mp.Manager() as manager:
            table = manager.dict()
            context = mp.spawn(work, (3, batch, results, queue, table), nprocs=3, join=False)
            print(sorted(queue.get() for _ in range(3)))
            while not context.join():
                pass
            print(len(set(table.values())), torch.allclose(results, 3 * batch + 3), round(time.perf_counter() - began))
        mp.spawn(train, (1, 2), nprocs=1)
        mp.spawn(train, (2, 4), nprocs=2)
"""


@pytest.mark.slow
def test_the_parent_runs_once_and_gets_the_results_of_spawns_of_any_size(launch, tmp_path):
    done = launch(HEAD + SHARES, "--hardware sim_dgx")
    assert done.status == 0, done.words
    assert (tmp_path / "runs.txt").read_text() == "parent 8\n"
    assert done.lines == [f"[rank0] {[(rank, 8, 'passed', rank) for rank in range(3)]}", "[rank0] 3 True 10"]
    summary, (record,) = done.summary, done.records
    spawns = summary["run/spawns"]
    assert [(each["ranks"], each["steps"]) for each in spawns] == [(3, 0), (1, 2), (2, 4)]
    assert summary["run/num_workers"] == record.manifest()["num_workers"] == 2 and "-w2-" in summary["run/name"]
    assert summary["progress/update"] == 6 and summary["comm/bytes_per_update"] == 2 * 1024
    assert summary["perf/step_s"] == spawns[2]["step_s"] == pytest.approx(0.002, rel=0.2)  # a sleep, and operators
    assert summary["time/run_s"] == pytest.approx(sum(each["run_s"] for each in spawns))
    assert (record.directory / "timeline.pt.trace.json.gz").exists()


FAILS = """
    def work(rank, how):
        setup(rank, 2)
        if rank == 1:
            eval(how)
        dist.barrier()

    if __name__ == "__main__":
        for how in ("sys.exit(3)", "os.kill(os.getpid(), 9)", "dist.recv(torch.ones(1), 0)"):
            try:
                mp.spawn(work, (how,), nprocs=2)
            except mp.ProcessExitedException as error:
                print(error.error_index, error.exit_code, error.signal_name)
            except mp.ProcessRaisedException as error:
                print(error.msg.splitlines()[3].partition(":")[0].partition(" at ")[0])
        try:
            setup(0, 2)
        except ValueError as error:
            print("init_process_group" in str(error) and "let it start all ranks, or none" in str(error))
        mp.spawn(work, ("1 / 0",), nprocs=2)
"""


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Module globals is missing")  # Python's `linecache` warns of it in `__mp_main__`
def test_failures_come_back_as_torchs_exceptions(launch):
    done = launch(HEAD + FAILS, "--num-workers 2")
    expected = "1 3 None", "1 -9 SIGKILL", "deadlock", True
    assert done.lines == [f"[rank0] {each}" for each in expected]
    assert done.status == 1 and done.words.endswith("error: rank 1 failed: ZeroDivisionError: division by zero\n")
    assert "in work\n    eval(how)" in done.words and "launcher" not in done.words


@pytest.mark.slow(except_for=["fork"])
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_real_ranks_get_the_parents_arguments_and_their_failure_is_named(launch, method):
    script = """
    def work(rank, batch, results):
        results[rank] = batch.sum()
        setup(rank, 2)
        dist.barrier()
        assert rank == 0, "one\\ntwo"
        time.sleep(600)

    if __name__ == "__main__":
        setup(0, 1)
        dist.destroy_process_group()
        batch, results = torch.randn(2), torch.zeros(2).share_memory_()
        try:
            mp.start_processes(work, (batch, results), nprocs=2, start_method=METHOD)
        finally:
            print((results == batch.sum()).tolist())
    """
    done = launch(HEAD + script.replace("METHOD", repr(method)), "--hardware cpu --num-workers 2")
    assert (done.status, done.lines) == (1, ["[rank0] [True, True]"]) and "every rank" not in done.words
    assert "assert rank == 0" in done.words and "error: rank 1 failed: AssertionError: one" in done.words


ONE_BY_ONE = """
    def work(rank, queue):
        train(rank, 2, 3)
        torch.ones(1, device=rank if torch.cuda.is_available() else "cpu")
        print(rank, globals().get("late"))
        queue.put(rank)

    if __name__ == "__main__":
        late = "inherited"
        for method in ("spawn", "fork"):
            context = mp.get_context(method)
            queue = context.Queue()
            processes = [context.Process(target=work, args=(rank, queue)) for rank in range(2)]
            for process in processes:
                process.start()
            got = queue.get() + queue.get()
            for process in processes:
                process.join()
            print(got, [process.exitcode for process in processes], file=sys.stderr)
"""


@pytest.mark.slow
@pytest.mark.parametrize("hardware", ["sim_dgx", pytest.param("cpu", marks=pytest.mark.slow)])
def test_a_process_for_each_rank_with_either_start_method(launch, hardware):
    done = launch(HEAD + ONE_BY_ONE, f"--hardware {hardware} --num-workers 1 --log-rank all")
    assert sorted(done.lines) == [f"[rank{rank}] {rank} {late}" for rank in (0, 1) for late in (None, "inherited")]
    assert done.status == 0 and done.words.count("[rank0] 1 [0, 0]\n") == 2
    assert [(each["ranks"], each["steps"]) for each in done.summary["run/spawns"]] == [(2, 3)] * 2
    assert done.summary["comm/bytes_per_update"] == 2 * 1024


class Trainer:
    def __init__(self):
        dist.init_process_group()

    def prefetch(self):
        return len(self.batches)


class Worker(Process):
    def run(self):
        self.begin()

    def begin(self):
        Trainer()


def test_only_a_process_whose_own_code_makes_a_group_is_a_rank():
    ranks = Worker(), Process(target=partial(lambda: Trainer())), Process(target=lambda make: make(), args=(Trainer,))
    others = Process(target=Trainer.__new__(Trainer).prefetch), Process(target=dedent, args=(Trainer,))
    assert all(map(is_a_rank, ranks)) and not any(map(is_a_rank, others))


ENDLESS = """
    if __name__ == "__main__":
        print("parent", file=open("runs.txt", "a"), flush=True)
        mp.spawn(train, (2, 10**9), nprocs=2)
        print("not reached")
"""


@pytest.mark.slow
@pytest.mark.parametrize("hardware", ["sim_ethernet", pytest.param("cpu,sim_ethernet", marks=pytest.mark.slow)])
def test_steps_stop_the_ranks_and_their_parent(launch, tmp_path, hardware):
    done = launch(HEAD + ENDLESS, f"--hardware {hardware} --num-workers 2 --steps 3")
    assert (done.status, done.lines) == (0, [])
    assert (tmp_path / "runs.txt").read_text() == "parent\n" * len(hardware.split(","))
    found = [record.summary() for record in done.records]
    assert {(each["progress/update"], each["comm/bytes_per_update"]) for each in found} == {(3, 2 * 1024)}


@pytest.mark.slow
@pytest.mark.parametrize("flags", ["sim_dgx --nnodes 2 --nproc-per-node 2", "sim_edges"])
def test_each_node_has_a_parent_if_the_command_or_the_script_names_nodes(launch, flags):
    script = """
    def work(index, node):
        train(2 * node + index, 4, 2)
        print(node, os.environ["LOCAL_RANK"])

    if __name__ == "__main__":
        mp.spawn(work, (int(os.environ["NODE_RANK"]),), nprocs=2)
    """
    done = launch(HEAD + script, f"--hardware {flags} --log-rank all")
    assert sorted(done.lines) == ["[rank0] 0 0", "[rank1] 0 1", "[rank2] 1 0", "[rank3] 1 1"]
    assert done.summary["run/num_workers"] == 4
    assert flags == "sim_edges" or done.summary["sim/busiest_link"].startswith("card")


@pytest.mark.slow
def test_a_parent_that_sleeps_beside_its_ranks_does_not_run_ahead_of_them(launch):
    script = """
    if __name__ == "__main__":
        context = mp.spawn(train, (2, 3), nprocs=2, join=False)
        time.sleep(600)
        print(context.join(timeout=0))
    """
    done = launch(HEAD + script, "--num-workers 2")
    assert done.lines == ["[rank0] True"] and "note: the parent slept while its ranks ran" in done.words


@pytest.mark.slow
def test_a_suite_of_tests_runs_once_and_shows_the_assertion_that_fails(tmp_path):
    tests = """
    def check(rank, expected):
        setup(rank, 2)
        total = torch.ones(())
        dist.all_reduce(total)
        assert total == expected, f"the sum is {total}"

    def test_alone():
        for _ in range(2):
            time.sleep(0.01)
        setup(0, 1)
        dist.destroy_process_group()

    def test_right():
        mp.spawn(check, (2,), nprocs=2)

    def test_wrong():
        mp.spawn(check, (3,), nprocs=2)
    """
    (tmp_path / "test_sums.py").write_text(dedent(HEAD + tests))
    flags = "tracking=none --num-workers 2 -m pytest -q test_sums.py"
    done = module("harness.commands.launch", *flags.split(), cwd=tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert done.returncode == 1 and "1 failed, 2 passed" in done.stdout, done
    assert "assert total == expected" in done.stdout and "AssertionError: the sum is 2.0" in done.stdout
