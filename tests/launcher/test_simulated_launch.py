"""Unmodified scripts in virtual time: what each rank has of its own, what it sees, and how it ends."""

import os
import random
import re
import signal
import subprocess
import sys
import time
from itertools import product
from math import inf
from textwrap import dedent
from types import ModuleType

import numpy as np
import perfetto
import pytest
import torch
from commands import Python, forked_torchrun, module
from patience import PATIENCE_S
from torch.distributed import distributed_c10d as c10d

from hardware.simulated.devices.account import Account
from hardware.simulated.execution import timeline
from hardware.timeline import Exchanged
from harness.commands.launch.command import main
from harness.settings.folders import CONF

pytestmark = pytest.mark.linux("the launcher")

TRAIN = """
    import argparse
    import torch
    import torch.distributed as dist
    from torch.nn.parallel import DistributedDataParallel
    import model as mine

    parser = argparse.ArgumentParser()
    parser.add_argument("--steps", type=int)
    options = parser.parse_args()
    dist.init_process_group("gloo")
    torch.manual_seed(0)
    model = DistributedDataParallel(mine.Net())
    optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
    torch.manual_seed(dist.get_rank())
    for _ in range(options.steps):
        loss = model(torch.randn(8, 5, dtype=torch.float64)).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    dist.all_reduce(loss)
    if dist.get_rank() == 0:
        print("loss", repr(loss.item()))
    mine.kept = model  # torchrun's --run-path would free it, and with it join gloo's threads while it holds the GIL
    dist.destroy_process_group()
"""
MODEL = """
    import torch

    class Net(torch.nn.Sequential):
        def __init__(self):
            super().__init__(torch.nn.Linear(5, 7), torch.nn.ReLU(), torch.nn.Linear(7, 1))
            self.double()
"""


@pytest.fixture
def script(tmp_path):
    """Writes the files of a script and names it."""

    def write(text, **modules):
        for name, body in modules.items():
            (tmp_path / f"{name}.py").write_text(dedent(body))
        path = tmp_path / "script.py"
        path.write_text(dedent(text))
        return str(path)

    return write


@pytest.fixture
def launch(capsys):
    """Runs the command in this process: its status, and the lines of its output."""

    def run(*arguments, workers=2, log="all"):
        options = ["--num-workers", str(workers), "--log-rank", log, "tracking=none"]
        status = main([*options, *arguments])
        seen = capsys.readouterr()
        return status, seen.out.splitlines(), seen.err

    return run


@pytest.mark.slow
def test_a_training_script_computes_what_it_does_under_torchrun(script, launch, tmp_path):
    path = script(TRAIN, model=MODEL)
    status, lines, _ = launch(path, "--steps", "5", workers=2, log="0")
    real = forked_torchrun(2, path, "--steps", "5")
    assert real.returncode == 0, real.stderr
    virtual_loss, real_loss = (float(text.split()[-1]) for text in (lines[0], real.stdout.strip()))
    assert status == 0
    assert virtual_loss == pytest.approx(real_loss, rel=1e-12)


def test_a_rank_and_its_subprocesses_have_the_environment_of_torchrun(script, launch):
    path = script("""
        import os, subprocess
        names = ("RANK", "LOCAL_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE", "GROUP_RANK", "MASTER_ADDR")
        os.environ["MINE"] = os.environb[b"RANK"].decode()
        import torch.distributed as dist
        dist.init_process_group()
        dist.barrier()
        ask = ["/bin/sh", "-c", "echo $RANK/$MINE"]
        answers = [subprocess.check_output(ask, env=env, text=True).strip() for env in (None, {"RANK": "x"})]
        print(*(os.environ[name] for name in names), os.environ["MINE"], *answers)
    """)
    status, lines, _ = launch("--hardware", "sim_edges", path, workers=4)
    rows = ["0 0 4 2 0", "1 1 4 2 0", "2 0 4 2 1", "3 1 4 2 1"]
    assert lines == [f"[rank{rank}] {row} 127.0.0.1 {rank} {rank}/{rank} x/" for rank, row in enumerate(rows)]
    assert status == 0 and "MINE" not in os.environ and "RANK" not in os.environ
    assert subprocess.check_output(["/bin/sh", "-c", "echo $RANK/$MINE"], text=True) == "/\n"


@pytest.mark.slow(except_for=['"gloo"'])
@pytest.mark.parametrize("backend", ['"gloo"', '"nccl"', '"cpu:gloo,cuda:nccl"', "None", ""])
def test_every_backend_name_uses_the_simulator(script, launch, backend):
    path = script(f"""
        import torch, torch.distributed as dist
        dist.init_process_group({backend})
        x = torch.ones(3)
        dist.all_reduce(x)
        pair = dist.new_group([0, 2], backend="gloo")
        dist.broadcast(x, 0)
        if dist.get_rank() != 1:
            dist.all_reduce(x, group=pair)
        print(x.tolist())
    """)
    status, lines, _ = launch(path, workers=3)
    assert (status, sorted(lines)) == (
        0,
        ["[rank0] [6.0, 6.0, 6.0]", "[rank1] [3.0, 3.0, 3.0]", "[rank2] [6.0, 6.0, 6.0]"],
    )


@pytest.mark.slow(except_for=['"gloo"-sim_ethernet'])
@pytest.mark.parametrize(
    ("backend", "hardware"),
    [*product(['"gloo"', '"nccl"', '"mpi"', '"cpu:gloo,cuda:nccl"', "None"], ["sim_ethernet", "sim_dgx"])],
)
def test_any_backend_gives_torchs_error_after_a_death(script, launch, backend, hardware):
    path = script(f"""
        from datetime import timedelta
        import torch, torch.distributed as dist
        dist.init_process_group({backend}, timeout=timedelta(seconds=5))
        if dist.get_rank() == 1:
            import time
            time.sleep(3)
        try:
            x = torch.ones(3)
            dist.all_reduce(x)
            x.tolist()
        except dist.DistBackendError as error:
            print(error)
            raise SystemExit
    """)
    _, lines, _ = launch("--hardware", hardware, "hardware.deaths={1: 2.0}", path, log="0")
    words = "Timed out waiting 5000ms" if hardware == "sim_dgx" else "Connection closed by peer at 2.00005 s"
    assert lines[0].startswith(f"[rank0] {words}") and "rank 1 died at 2 s" in lines[0]


@pytest.mark.slow
@pytest.mark.parametrize(("backend", "after_s"), [('"nccl"', 600), ('"gloo"', 1800), ("", 1800)])
def test_the_default_timeout_is_torchs(script, launch, backend, after_s):
    path = script(f"""
        import time
        import torch, torch.distributed as dist
        dist.init_process_group({backend})
        dist.all_reduce(torch.ones(3))
        began_s = time.time()
        if dist.get_rank() == 1:
            time.sleep(3)
        try:
            x = torch.ones(3)
            dist.all_reduce(x)
            x.tolist()
        except dist.DistBackendError:
            print(round(time.time() - began_s))
    """)
    assert launch("--hardware", "sim_dgx", "hardware.deaths={1: 2.0}", path, log="0")[1] == [f"[rank0] {after_s}"]


STORES = {
    "default": "dist.distributed_c10d._get_default_store()",
    "tcp": "dist.TCPStore('localhost', 1234, 3, dist.get_rank() == 0)",
    "file": "dist.FileStore('/tmp/somewhere', 3)",
}


@pytest.mark.slow
@pytest.mark.parametrize("made", STORES.values(), ids=STORES)
def test_a_rank_that_waits_for_a_key_lets_the_others_run(script, launch, made):
    path = script(f"""
        import time
        import torch.distributed as dist
        dist.init_process_group("gloo")
        store = {made}
        rank = dist.get_rank()
        if rank == 2:
            time.sleep(5)
            store.set("key", "value")
        began_s = time.monotonic()
        print(store.get("key"), store.add("sum", rank) >= rank, round(time.monotonic() - began_s, 3))
        store.append("names", str(rank))
        dist.barrier()
        print(sorted(store.get("names")) == sorted(b"012"), store.check(["none"]), store.delete_key("none"))
        if rank == 0:
            print(store.compare_set("key", "value", "other"), store.multi_get(["key", "sum"]))
    """)
    status, lines, _ = launch(path, workers=3)
    assert status == 0
    waited = {"[rank0] b'value' True 5.0", "[rank1] b'value' True 5.0", "[rank2] b'value' True 0.0"}
    assert set(lines[:3]) == waited
    assert lines.count("[rank1] True False False") == 1 and "[rank0] b'other' [b'other', b'3']" in lines


@pytest.mark.slow
def test_a_key_deleted_before_it_is_set_is_waited_for(script, launch):
    path = script("""
        import time
        import torch.distributed as dist
        dist.init_process_group("gloo")
        store = dist.distributed_c10d._get_default_store()
        if dist.get_rank() == 0:
            print(store.get("key"))
        else:
            time.sleep(1)
            print(store.delete_key("key"))
            store.set("key", "value")
    """)
    status, lines, _ = launch(path)
    assert status == 0 and sorted(lines) == ["[rank0] b'value'", "[rank1] False"]


@pytest.mark.slow
def test_stores_take_torchs_arguments(script, launch):
    path = script("""
        import time
        import torch.distributed as dist
        from datetime import timedelta
        dist.init_process_group("gloo")
        rank, began_s = dist.get_rank(), time.time()
        time.sleep(rank)
        tcp = dist.TCPStore("localhost", 1234, 2, rank == 0, timedelta(seconds=5))
        print(round(time.time() - began_s), tcp.host, tcp.port)  # the master waits for the worker
        file = dist.FileStore("/tmp/somewhere", 2)
        print(*(isinstance(it, kind) for it in (tcp, file) for kind in (dist.TCPStore, dist.FileStore, dist.Store)))
        for asked_s in (5, 2 + rank):
            tcp.set_timeout(timedelta(seconds=asked_s))
            began_s = time.time()
            try:
                tcp.get("never")
            except dist.DistStoreError:
                print(round(time.time() - began_s))
        tcp.multi_set(["a", "b"], ["1", "2"])
        print(tcp.multi_get(["a", "b"]), tcp.has_extended_api())
        try:
            dist.TCPStore("localhost", 1234, timeot=3)
        except TypeError as error:
            print(str(error).partition(". Did you mean")[0])  # Python suggests a name since 3.13
    """)
    for rank in range(2):
        status, lines, _ = launch(path, log=str(rank))
        assert status == 0 and [line[8:] for line in lines] == [
            "1 localhost 1234",
            "True False True False True True",
            "5",
            f"{2 + rank}",
            "[b'1', b'2'] True",
            "TCPStore.__init__() got an unexpected keyword argument 'timeot'",
        ]


def test_a_key_that_nobody_sets_is_a_deadlock(script, launch):
    path = script("""
        import torch.distributed as dist
        dist.init_process_group("gloo")
        if dist.get_rank():
            dist.distributed_c10d._get_default_store().get("never")
        dist.barrier()
    """)
    status, _, errors = launch(path)
    assert status == 1 and "rank 1 waits for key" in errors and "never' of the store" in errors


def test_a_distributed_checkpoint_is_saved_and_loaded(script, launch, tmp_path):
    path = script(f"""
        import torch
        import torch.distributed as dist
        from torch.distributed import checkpoint
        from torch.distributed.fsdp import fully_shard
        dist.init_process_group("gloo")
        assert torch.device("cpu") in dist.group.WORLD._device_types
        torch.manual_seed(0)
        model = fully_shard(torch.nn.Linear(4, 4))
        before = model.weight.full_tensor()
        state = model.state_dict()
        checkpoint.save(state, checkpoint_id={str(tmp_path / "saved")!r})
        with torch.no_grad():
            model.weight.zero_()
        checkpoint.load(state, checkpoint_id={str(tmp_path / "saved")!r})
        print(torch.equal(model.weight.full_tensor(), before))
    """)
    status, lines, _ = launch(path, workers=3)
    assert status == 0 and [line for line in lines if line.endswith("True")] == [f"[rank{i}] True" for i in range(3)]


@pytest.mark.slow
def test_a_device_mesh_makes_its_groups(script, launch):
    path = script("""
        import torch, torch.distributed as dist
        from torch.distributed.device_mesh import init_device_mesh
        mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("replicas", "shards"))
        x = torch.tensor([float(dist.get_rank())])
        dist.all_reduce(x, group=mesh.get_group("shards"))
        print(x.item())
    """)
    assert launch(path, workers=4)[:2] == (
        0,
        [f"[rank{rank}] {value}" for rank, value in enumerate([1.0, 1.0, 5.0, 5.0])],
    )


def test_the_clock_is_virtual_and_sleeping_is_free(script, launch):
    path = script("""
        import time
        from time import perf_counter
        import torch.distributed as dist
        dist.init_process_group("gloo")
        begin = time.time(), perf_counter(), time.monotonic_ns()
        time.sleep(600.0 * (1 + dist.get_rank()))
        dist.barrier()
        passed = time.time() - begin[0], perf_counter() - begin[1], (time.monotonic_ns() - begin[2]) / 1e9
        print(*map(round, passed))
    """)
    began_s = time.monotonic()
    assert launch(path)[:2] == (0, [f"[rank{rank}] 1200 1200 1200" for rank in range(2)])
    assert time.monotonic() - began_s < 300


@pytest.mark.slow
def test_which_modules_read_virtual_time(script, launch, tmp_path):
    packages = tmp_path / "lib" / "site-packages"
    packages.mkdir(parents=True)
    (packages / "meter.py").write_text("from time import sleep, time\nclass Meter:\n    def now(self): return time()\n")
    path = script(
        f"""
        import logging, subprocess, sys, threading, time, timeit
        from time import sleep
        import torch, torch.distributed as dist
        import torch.utils.benchmark
        sys.path.append({str(packages)!r})
        import meter, own
        dist.init_process_group("gloo")
        rank, lock, clock = dist.get_rank(), threading.Lock(), meter.Meter()

        def spent(what):
            began_s = time.time()
            what()
            return round(time.time() - began_s, 3)

        def locked():
            with lock:
                own.rest(100)

        formatter = logging.Formatter("%(created)f")
        def logged():
            return float(formatter.format(logging.LogRecord("", 0, "", 0, "", (), None)))

        print(spent(lambda: sleep(3600)), spent(lambda: meter.sleep(5)), spent(locked))
        print(spent(lambda: subprocess.run(["sleep", "0.1"], timeout=60)), spent(lambda: threading.Event().wait(0.05)))
        before = logged(), clock.now(), own.now(), time.time()
        exec("sleep(10 + rank)")
        print(*(round(now - then, 3) for now, then in zip((logged(), clock.now(), own.now(), time.time()), before)))
        x = torch.ones(100, 100)
        timed = timeit.timeit("x @ x", globals=globals(), number=10), timeit.timeit(lambda: x @ x, number=10)
        measured = torch.utils.benchmark.Timer("x @ x", globals=globals()).timeit(10).mean * 10
        print(*(round(seconds / spent_by_ten, 2) for spent_by_ten in [own.spent(x)] for seconds in (*timed, measured)))
        """,
        own="""
        from time import monotonic as now, sleep as rest

        def spent(x):
            began_s = now()
            for _ in range(10):
                x @ x
            return now() - began_s
        """,
    )
    for rank in range(2):
        _, lines, errors = launch(path, log=str(rank))
        later = " ".join([f"{10.0 + rank}"] * 4)
        assert [line[8:] for line in lines] == ["3600.0 5.0 100.0", "0.0 0.0", later, "1.0 1.0 1.0"], errors


def test_modules_imported_earlier_read_virtual_time_too(script, launch, monkeypatch):
    def source():
        return early.time, early.rest

    early = ModuleType("early")
    early.__file__ = "/somewhere/site-packages/early.py"
    early.time, early.rest = time.time, time.sleep
    code = compile("def spent():\n before = time()\n rest(5)\n return time() - before", early.__file__, "exec")
    exec(code, vars(early))
    monkeypatch.setitem(sys.modules, "early", early)
    before = source()
    assert launch(script("import early; print(round(early.spent(), 3))"), log="0")[1] == ["[rank0] 5.0"]
    assert source() == before


COMPILED = """
    import torch, torch.distributed as dist
    dist.init_process_group("gloo")

    @torch.compile
    def f(x):
        return (x * 2).relu().sum()

    print(f(torch.ones(8)).item(), torch.compile(torch.nn.ReLU())(torch.ones(1)).item())
"""


def launched(*arguments):
    """The command as a process of its own, in which warnings are no errors; its output and what it says at the end."""
    options = ["--num-workers", "2", "tracking=none", "--log-rank", "all"]
    done = module("harness.commands.launch", *options, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines(), done.stderr


def virtual_s(words):
    value, unit = re.search(r"([\d.]+) virtual (\w+)", words).groups()
    return float(value) * {"s": 1, "ms": 1e-3, "µs": 1e-6}[unit]


@pytest.mark.slow
def test_compiled_code_runs_operator_by_operator(script):
    lines, words = launched(script(COMPILED))
    assert lines == ["[rank0] 16.0 1.0", "[rank1] 16.0 1.0"]
    assert "script.py:5: UserWarning: torch.compile compiles nothing here" in words and virtual_s(words) < 1


@pytest.mark.slow
def test_two_ranks_compile_where_their_time_is_measured(script):
    traced = COMPILED.replace(
        "@torch.compile", '@torch.compile(backend="aot_eager")'
    )  # the default needs g++, and 10 s
    lines, words = launched(
        "hardware/compute=measured", script(traced.replace("ReLU())", "ReLU(), backend='aot_eager')"))
    )
    assert lines[-2:] == ["[rank0] 16.0 1.0", "[rank1] 16.0 1.0"]
    assert "compiles nothing" not in words and virtual_s(words) < 600


def test_a_rank_that_keeps_the_others_waiting_is_named(script, launch, monkeypatch):
    monkeypatch.setattr("hardware.launcher.simulated.run.PATIENCE_S", 0.3)
    path = script("""
        import os, threading, time
        time.sleep(0.001)  # of virtual time: the launcher may have spoken already, of a rank that was slow to start
        if os.environ["RANK"] == "1":
            threading.Event().wait(2)
    """)
    status, _, errors = launch(path)
    assert status == 0 and errors.count("script.py:5, has kept all others") == 1


@pytest.mark.slow
def test_a_loop_that_polls_ends(script, launch):
    path = script("""
        import timeit
        import torch
        import torch.distributed as dist
        dist.init_process_group("gloo")
        began_s = timeit.default_timer()
        work = dist.all_reduce(torch.zeros(100_000), async_op=True)
        polls = 0
        while not work.is_completed():
            polls += 1
        print(polls > 5, 0 <= timeit.default_timer() - began_s - 1e-6 * polls < 1e-4)
    """)
    for hardware in ("sim_ethernet", "sim_dgx"):
        status, lines, _ = launch("--hardware", hardware, path)
        assert status == 0 and [line[8:] for line in lines] == ["True True"] * 2, lines


@pytest.mark.slow
def test_a_loop_that_sleeps_can_be_interrupted(script):
    path = script("""
        import sys, time
        import torch.distributed as dist
        dist.init_process_group("gloo")
        print("begun")
        while dist.get_rank() == 0:
            time.sleep(0.01)
        dist.barrier()
    """)
    command = ["-m", "harness.commands.launch", "--num-workers", "2", "tracking=none", path]
    with Python(command) as process:
        assert process.stdout.readline() == "[rank0] begun\n"
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=PATIENCE_S)
    assert process.returncode == 130 and errors.endswith("interrupted\n")


def test_a_closed_output_pipe_ends_the_run(script):
    path = script("for number in range(100_000): print(number, flush=True)")
    command = ["-m", "harness.commands.launch", "--num-workers", "2", "tracking=none", path]
    buffered = {**os.environ, "PYTHONUNBUFFERED": ""}  # so that something is left to be written at the end
    with Python(command, env=buffered) as process:
        assert process.stdout.readline() == "[rank0] 0\n"
        process.stdout.close()
        errors = process.stderr.read()
        process.wait(PATIENCE_S)
    assert (process.returncode, errors) == (128 + signal.SIGPIPE, "")


def test_stdout_and_stderr_behave_as_scripts_expect(script):
    path = script("""
        import faulthandler, sys
        faulthandler.enable()
        sys.stdout.reconfigure(line_buffering=True)
        for step in range(3):
            sys.stdout.write(f"\\rstep {step}")
        print("\\nend\\r\\n", sys.stdout.errors, sys.stdout.isatty(), sep="")
    """)
    command = ["-m", "harness.commands.launch", "--num-workers", "1", "tracking=none", path]
    with Python(command) as process:
        shown = process.stdout.buffer.read()
        assert process.wait() == 0
    steps = b"\r".join(b"[rank0] step %d" % step for step in range(3))
    assert shown == steps + b"\n[rank0] end\r\n[rank0] replaceFalse\n"


def test_a_forked_worker_has_the_clock_and_the_cores_of_the_host(script, launch):
    path = script(f"""
        import os, time
        import torch
        from torch.utils.data import DataLoader

        class Clock(torch.utils.data.Dataset):
            def __len__(self):
                return 1

            def __getitem__(self, index):
                before = time.monotonic()
                for _ in range(10_000_000):
                    if time.monotonic() > before:
                        return os.sched_getaffinity(0) == {os.sched_getaffinity(0)}
                return False

        print(next(iter(DataLoader(Clock(), num_workers=1))).item())
    """)
    assert launch(path, workers=1)[1][-1] == "[rank0] True"


@pytest.mark.slow
def test_a_process_that_is_not_recognised_as_a_rank_makes_no_group(script, launch):
    path = script("""
        import multiprocessing
        import torch.distributed as dist
        def train():
            try:
                vars(dist)["init_process_group"]("gloo", init_method="tcp://localhost:1", rank=0, world_size=1)
            except ValueError as error:
                raise SystemExit("only they are simulated" in str(error))
        process = multiprocessing.get_context("fork").Process(target=train)
        process.start()
        process.join()
        print(process.exitcode)
    """)
    assert launch(path)[:2] == (0, ["[rank0] 1", "[rank1] 1"])


@pytest.mark.slow(except_for=["rank=1 - rank, world_size=2"])
@pytest.mark.parametrize(
    "options", ["rank=0, world_size=5", "rank=1 - rank, world_size=2", "store=store, rank=0, world_size=1"]
)
def test_a_rank_or_world_size_that_contradicts_the_launcher_is_refused(script, launch, options):
    path = script(f"""
        import os
        import torch.distributed as dist
        rank, store = int(os.environ["RANK"]), dist.HashStore()
        dist.init_process_group("gloo", {options})
    """)
    status, _, errors = launch(path)
    assert status == 1 and errors.splitlines()[-1].startswith("error: init_process_group(rank=")
    assert re.search("rank [01] of 2", errors) and "RANK and WORLD_SIZE, at " in errors


@pytest.mark.slow
def test_a_rank_has_signals_and_a_profiler_of_its_own(script, launch):
    path = script("""
        import os, signal
        import torch
        signal.signal(signal.SIGTERM, lambda *_: print("heard", os.environ["RANK"]))
        os.kill(os.getpid(), signal.SIGTERM)
        with torch.profiler.profile() as profile:
            torch.ones(3).sum()
        print("aten::sum" in {event.name for event in profile.events()})
    """)
    lines = launch(path)[1]
    assert lines == ["[rank0] heard 0", "[rank0] True", "[rank1] heard 1", "[rank1] True"]


@pytest.mark.slow
@pytest.mark.parametrize("line", ["torch.cuda.set_device(0)", "torch.ones(3, device='cuda')", "torch.ones(3).cuda()"])
def test_a_cuda_script_on_cpu_hardware_gets_advice(script, launch, line):
    path = script(f"import torch; assert not torch.cuda.is_available()\n{line}")
    status, _, errors = launch(path)
    assert status == 1 and errors.splitlines()[-1].startswith("error: there is no torch.cuda on a simulated machine")
    assert errors.endswith("script.py:2\n") and "Traceback" not in errors


@pytest.mark.slow
def test_device_agnostic_calls_of_streams(script, launch):
    path = script("""
        import time
        import torch, torch.distributed as dist
        dist.init_process_group("nccl")
        x = torch.ones(2000, 2000)
        begin, end, began_s = torch.Event("cpu", enable_timing=True), torch.Event("cpu"), time.time()
        begin.record(torch.accelerator.current_stream())
        x @ x
        end.record()
        issued_s = time.time() - began_s
        torch.accelerator.synchronize()
        print(time.time() - began_s > 4 * issued_s, begin.elapsed_time(end) > 4e3 * issued_s)
        print(isinstance(end, torch.Event), isinstance(torch.cpu.Stream(), torch.cpu.Stream))
        torch.Stream("cpu")
    """)
    before = torch.Stream, torch.Event, torch.cpu.Stream, torch.accelerator.synchronize
    status, lines, errors = launch("--hardware", "sim_dgx", path, log="0")
    assert status == 1 and lines == ["[rank0] True True"] * 2
    assert "error: torch.Stream cannot be simulated: use torch.cpu.Stream() and" in errors
    assert (torch.Stream, torch.Event, torch.cpu.Stream, torch.accelerator.synchronize) == before


@pytest.mark.slow
def test_random_numbers_are_per_rank(script, launch):
    path = script("""
        import random
        import numpy, torch
        import torch.distributed as dist
        dist.init_process_group("gloo")
        print(torch.rand(1).item(), numpy.random.rand(), random.random())
        torch.manual_seed(7), numpy.random.seed(7), random.seed(7)
        for _ in range(3):
            print(torch.rand(1).item(), numpy.random.rand(), random.random())
            dist.barrier()
    """)
    ours = torch.Generator().manual_seed(7), np.random.RandomState(7), random.Random(7)
    seeded = [f"{torch.rand(1, generator=ours[0]).item()} {ours[1].rand()} {ours[2].random()}" for _ in range(3)]
    shown = [launch(path, log=str(rank))[1] for rank in range(2)]
    assert [lines[1:] for lines in shown] == [[f"[rank{rank}] {row}" for row in seeded] for rank in range(2)]
    assert len({number for lines in shown for number in lines[0].split()[1:]}) == 6  # by rank and by generator
    assert launch(path, log="0")[1] == shown[0]


@pytest.mark.slow
def test_default_dtype_and_directory_are_per_rank(script, launch):
    path = script("""
        import os
        import torch
        import torch.distributed as dist
        dist.init_process_group("gloo")
        print(torch.get_default_dtype(), os.getcwd() == "/")
        dist.barrier()
        if dist.get_rank() == 0:
            torch.set_default_dtype(torch.float64)
            os.chdir("/")
        dist.barrier()
        print(torch.get_default_dtype(), os.getcwd() == "/")
    """)
    before = os.getcwd()
    _, lines, _ = launch(path)
    assert sorted(lines[:2]) == ["[rank0] torch.float32 False", "[rank1] torch.float32 False"]
    assert sorted(lines[2:]) == ["[rank0] torch.float64 True", "[rank1] torch.float32 False"]
    assert torch.get_default_dtype() is torch.float32 and os.getcwd() == before


@pytest.mark.slow
def test_a_rank_begins_as_the_launcher_was_started(script, launch, monkeypatch, tmp_path):
    path = script("""
        import os, random
        import torch, torch.distributed as dist
        print(torch.get_default_dtype(), os.getcwd() == os.path.dirname(__file__))
        torch.set_default_dtype(torch.float64)
        os.chdir("/")
        dist.init_process_group("gloo")
        dist.barrier()
    """)
    monkeypatch.chdir(tmp_path)
    status, lines, errors = launch(os.path.relpath(path), workers=3)  # the script, too, lies where the launcher began
    assert status == 0, errors
    assert sorted(lines) == [f"[rank{rank}] torch.float32 True" for rank in range(3)]
    assert torch.get_default_dtype() is torch.float32 and os.getcwd() == str(tmp_path)


@pytest.mark.slow
def test_installed_packages_are_per_rank(script, launch, tmp_path):
    packages = tmp_path / ".venv" / "lib" / "site-packages"
    packages.mkdir(parents=True)
    (packages / "installed.py").write_text("import itertools; count = itertools.count()")
    path = script(f"import sys; sys.path.append({str(packages)!r}); import installed; print(next(installed.count))")
    assert sorted(launch(path)[1]) == ["[rank0] 0", "[rank1] 0"]


def test_modules_of_the_script_are_per_rank_also_in_folders_without_init(script, launch, tmp_path):
    (tmp_path / "bare" / "inner").mkdir(parents=True)
    (tmp_path / "bare" / "inner" / "state.py").write_text("value = None")
    path = script(
        """
        import torch.distributed as dist
        import bare.inner.state
        import state
        dist.init_process_group("gloo")
        state.ranks.append(dist.get_rank())
        bare.inner.state.value = dist.get_rank()
        dist.barrier()
        import late
        print(state.ranks, late.ranks is state.ranks, __name__, bare.inner.state.value)
        """,
        state="ranks = []",
        late="from state import ranks",
    )
    assert launch(path)[1] == [f"[rank{rank}] [{rank}] True __main__ {rank}" for rank in range(2)]
    assert not {"state", "late", "bare"} & sys.modules.keys()


@pytest.mark.slow
def test_a_module_removed_from_sys_modules_is_imported_again(script, launch):
    path = script(
        """
        import sys
        import torch.distributed as dist
        import state, other
        dist.init_process_group("gloo")
        dist.barrier()
        state.seen = True
        del sys.modules["state"]
        sys.modules.pop("json", None)
        import late
        dist.barrier()
        import state, late
        print(hasattr(state, "seen"), late.value)
        late.value = dist.get_rank()
        dist.barrier()
        print(late.value)
        """,
        state="",
        other="",
        late="value = None",
    )
    kept = sys.modules["json"]
    try:
        _, lines, _ = launch(path)
    finally:
        sys.modules["json"] = kept
    assert sorted(lines) == ["[rank0] 0", "[rank0] False None", "[rank1] 1", "[rank1] False None"]


@pytest.mark.slow
def test_a_module_may_communicate_while_it_is_imported(script, launch):
    module = """
        import torch
        import torch.distributed as dist

        dist.init_process_group()
        total = torch.ones(1)
        dist.all_reduce(total)
    """
    path = script("import early; print(early.total.item())", early=module)
    status, lines, _ = launch(path, workers=3)
    assert status == 0 and sorted(lines) == [f"[rank{rank}] 3.0" for rank in range(3)]


def test_dead_ranks_are_reported_at_the_end(script, launch):
    path = script("import time; time.sleep(5)")
    status, _, words = launch("hardware.deaths={1: 3.0, 2: 9.0}", path, workers=3)
    assert status == 0 and "died        rank 1 at 3 virtual s" in words and "rank 2" not in words


def test_text_and_bytes_of_one_rank_are_shown(script, launch):
    path = script("""
        import os, sys
        sys.stdout.buffer.write(b"bytes" + bytes([10]))
        print(sys.stdout.encoding)
        print("out", os.environ["RANK"], end="")
        print("err", os.environ["RANK"], file=sys.stderr)
    """)
    _, lines, errors = launch(path, workers=3, log="1")
    assert lines == ["[rank1] bytes", "[rank1] utf-8", "[rank1] out 1"]
    assert [line for line in errors.splitlines() if "err" in line] == ["[rank1] err 1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "status", "words"),
    [
        ("sys.exit()", 0, ""),
        ("sys.exit(3)", 3, "error: rank 1 exited with status 3"),
        ("sys.exit('no data')", 1, "error: rank 1 exited with status 1: no data"),
        ("raise ValueError('no data')", 1, "error: rank 1 failed: ValueError: no data"),
        ("dist.all_reduce(torch.ones(2))", 1, "(rank 0, at "),
        ("dist.recv(torch.ones(2), 0)", 1, "deadlock at"),
    ],
)
def test_the_exit_status_of_a_rank_becomes_that_of_the_command(script, launch, line, status, words):
    path = script(f"""
        import sys
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        if dist.get_rank() == 1:
            {line}
        else:
            {"pass" if "exit()" in line else "dist.all_reduce(torch.ones(3))"}
    """)
    got, _, errors = launch(path)
    assert got == status
    assert words in errors
    if "ValueError" in line:
        assert "script.py" in errors and "process.py" not in errors


def test_all_patches_are_undone(script, launch, monkeypatch, tmp_path):
    def state():
        kept = (
            time.time,
            time.sleep,
            c10d.rendezvous,
            c10d._new_process_group_helper,
            sys.stdout,
            sys.argv,
            os.environ._data,
        )
        ours = torch.distributed.TCPStore, torch.cuda._lazy_init, torch.cuda.is_available, subprocess.Popen.__init__
        numbers = torch.get_rng_state().tolist(), random.getstate(), np.random.get_state()[1].tolist()
        process = os.getcwd(), torch.get_default_dtype(), dict(os.environ), dict(os.environb)
        child = subprocess.check_output([sys.executable, "-c", "import os; print(sorted(os.environ.items()))"])
        return kept, ours, numbers, process, child, sys.modules["__main__"], list(sys.path)

    monkeypatch.chdir(tmp_path)
    before = state()
    for line in ("pass", "raise ValueError"):
        path = script(f"""
            import os, random, sys
            import numpy, torch, torch.distributed as dist
            print(torch.get_default_dtype(), os.getcwd() == "/")
            torch.manual_seed(3), random.seed(3), numpy.random.seed(3)
            torch.set_default_dtype(torch.float64)
            os.chdir("/")
            dist.init_process_group()
            dist.barrier()
            os.environ["MINE"] = "1"
            del os.environ["HOME"]
            sys.path.clear()
            {line}
        """)
        _, lines, _ = launch(os.path.basename(path))
        assert lines[:2] == [f"[rank{rank}] torch.float32 False" for rank in range(2)]
        assert state() == before


@pytest.mark.slow
def test_a_timeline_can_be_read(script, capsys, tmp_path):
    path = script("""
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        (torch.ones(300, 300) @ torch.ones(300, 300)).sum()
        dist.all_reduce(torch.ones(1000))
    """)
    target = tmp_path / "timeline.json.gz"
    assert main(["--num-workers", "3", "tracking=none", "--timeline", str(target), path]) == 0
    events = perfetto.read(target)
    reduces = [event for event in perfetto.slices(events, "communication") if event["name"] == "all_reduce"]
    assert {event["pid"] for event in reduces} == {0, 1, 2}
    assert {(event["args"]["exchange"], event["args"]["bytes"], event["bind_id"]) for event in reduces} == {
        (0, 4000, 0)
    }
    assert all(event["dur"] > 0 for event in perfetto.slices(events))
    assert perfetto.slices(events, "compute")
    assert " virtual " in (words := capsys.readouterr().err) and "begin before" not in words


@pytest.mark.slow
def test_a_timeline_cut_short_says_so(script, capsys, tmp_path, monkeypatch):
    path = script("""
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        for _ in range(100):
            dist.all_reduce(torch.ones(10))
        torch.ones(10) + 1
    """)
    monkeypatch.setattr("hardware.timeline.MAX_EVENTS", 100)
    target = tmp_path / "timeline.json.gz"
    assert main(["--num-workers", "2", "tracking=none", "--timeline", str(target), path]) == 0
    events = perfetto.read(target)
    (end,) = (event for event in events if event["ph"] == "i")
    assert end["name"].startswith("the timeline ends here")
    spans = perfetto.slices(events)
    assert spans and len(events) <= 100 and all(event["ts"] < end["ts"] for event in spans)
    words = f"{len(spans)} events, only those that begin before {end['ts'] / 1e6:.6g} s, for ui.perfetto.dev"
    assert words in capsys.readouterr().err


def test_a_truncated_timeline_ends_with_the_recorded_collectives(tmp_path):
    accounts = [Account(), Account()]
    accounts[0].events_kept = 2
    for rank, account in enumerate(accounts):
        account.computing.add(0.0, 1.0)
        account.computing.add(5.0, 6.0)
        account.exchanges += [Exchanged("all_reduce", i, 8, i + 1.0, i + 1.0, i + 2.0) for i in range(2 + rank)]
    assert timeline.write(tmp_path / "timeline.json.gz", accounts) == (2 + 4, 3.0)
    accounts[0].events_kept = 3
    assert timeline.write(tmp_path / "timeline.json.gz", accounts) == (4 + 5, inf)


@pytest.mark.slow
def test_a_run_of_zero_time_reports_no_time_fractions(script, launch):
    assert "time  " not in launch(script("pass"))[2]


@pytest.mark.slow
def test_a_custom_cluster_file_is_used(script, launch, tmp_path):
    (tmp_path / "hardware").mkdir()
    text = (CONF / "hardware" / "sim_ring.yaml").read_text()
    (tmp_path / "hardware" / "mine.yaml").write_text(text.replace("num_workers: ", "num_workers: 2 #"))
    path = script("import os; print(os.environ['WORLD_SIZE'])")
    assert main(["--config-dir", str(tmp_path), "--hardware", "mine", "tracking=none", path]) == 0
    with pytest.raises(SystemExit):
        main(["--config", str(tmp_path), "--hardware", "mine", path])  # no abbreviations


@pytest.mark.slow
def test_two_dashes_come_before_the_script(script, launch):
    path = script("import sys; print(sys.argv[1:])")
    assert launch("hardware.stragglers={1: 2.0}", "--", path, "--", "-x", workers=2, log="0")[1] == [
        "[rank0] ['--', '-x']"
    ]
    with pytest.raises(SystemExit):
        main(["--"])


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["nothing.py"], "error: script nothing.py does not exist: name a Python file"),
        (["--hardware", "moon", __file__], "error: hardware=moon is unknown: use one of cpu"),
        (["--hardware", "netns4", __file__], "error: --hardware netns4 cannot run a script: choose cpu, gpus or"),
        (["--log-rank", "some", __file__], "error: --log-rank must be a rank or all, got some"),
        (["--log-rank", "8", __file__], "error: --log-rank must be below the number of ranks, 8, or all, got 8"),
        (["--timeline", "/tmp", __file__], "error: --timeline /tmp cannot be written: name a file in a folder"),
        (["--config-dir", "/nowhere", __file__], "error: --config-dir /nowhere: there is no such folder"),
        (["--hardware", "conf/mine.yaml", __file__], "error: --hardware must be a name without .yaml, got conf/mine"),
        (["hardware/compute=fixed", __file__], "error: hardware/compute=fixed is a cost per sample"),
        (["--timeline", "/nowhere/x.json.gz", __file__], "error: --timeline /nowhere/x.json.gz cannot be written"),
        (["--seed", "-1", __file__], "error: --seed must be >= 0, got -1"),
        (
            ["hardware.network.background=[1]", __file__],
            "error: hardware.network.background cannot be [1]: give a value",
        ),
        (["algorithm.lr=1", __file__], "error: algorithm.lr=1 is not a hardware setting"),
        (["--num-workers", "2", "hardware.num_workers=3", __file__], "error: --num-workers and hardware.num_workers"),
        (["hardware.num_workers=3", "--seed", "-1", __file__], "error: --seed must be >= 0, got -1"),
        (["hardware.stragglers={a: 4}", __file__], "hardware.stragglers must have a whole number as its key, got 'a'"),
        (["hardware.slowdowns={1: 4}", __file__], "hardware.slowdowns.1 must be a mapping, such as {10.0: 4.0}"),
        (["hardware.latency=1", __file__], "error: hardware.latency is not a setting"),
        (["hardware.stragglers={9: 2.0}", __file__], "hardware.stragglers must name ranks below hardware.num_workers"),
    ],
)
def test_a_mistake_gets_one_sentence(capsys, arguments, words):
    assert main(["tracking=none", *arguments]) == 1
    seen = capsys.readouterr()
    assert seen.err.startswith("error: ") and words in seen.err and seen.err.count("\n") == 1


def test_a_full_disk_loses_the_timeline_alone(script, capsys, tmp_path):
    if not os.path.exists("/dev/full"):
        pytest.skip("no /dev/full")
    assert main(["--num-workers", "2", "tracking=none", "--timeline", "/dev/full", script("print('done')")]) == 1
    seen = capsys.readouterr()
    assert "[rank0] done" in seen.out and "sim-script-ethernet-w2-s0" in seen.err
    assert "error: --timeline /dev/full" in seen.err and "No space left on device" in seen.err


@pytest.mark.slow
def test_help_does_not_import_torch():
    code = "import sys, harness.commands.launch.command; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.slow
def test_ranks_do_not_see_each_others_changes(script, launch, tmp_path, monkeypatch):
    script("""
        import os
        import torch
        print(torch.get_default_dtype(), os.getcwd() == "/")
        torch.set_default_dtype(torch.float64)
        os.chdir("/")
    """)
    monkeypatch.chdir(tmp_path)
    path, dtype, numbers = list(sys.path), torch.get_default_dtype(), np.random.get_state()[1].tolist()
    status, lines, _ = launch("script.py", workers=3)
    assert (status, lines) == (0, [f"[rank{rank}] torch.float32 False" for rank in range(3)])
    assert os.getcwd() == str(tmp_path) and sys.path == path
    assert torch.get_default_dtype() == dtype and np.random.get_state()[1].tolist() == numbers


@pytest.mark.slow
def test_the_script_may_follow_a_double_dash(script, launch):
    assert launch("--", script("print('here')"), log="0")[:2] == (0, ["[rank0] here"])
    with pytest.raises(SystemExit):
        launch("--")


def test_options_are_not_abbreviated(script):
    with pytest.raises(SystemExit):
        main(["--num-worker", "2", script("")])


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["gloo", "nccl"])
@pytest.mark.parametrize("hardware", ["sim_ethernet", "sim_dgx"])
def test_peers_of_the_dead_get_torchs_error_whatever_the_backend_is_called(script, launch, backend, hardware):
    path = script(f"""
        import time, torch, torch.distributed as dist
        from datetime import timedelta
        dist.init_process_group("{backend}", timeout=timedelta(seconds=5))
        time.sleep(3)
        try:
            dist.all_reduce(torch.ones(3))
            dist.barrier()
        except dist.DistBackendError as error:
            print("rank 1 died" in str(error))
    """)
    assert launch("--hardware", hardware, "hardware.deaths={1: 2.0}", path)[1] == ["[rank0] True"]


def test_a_recreated_group_gets_no_old_messages(script, launch):
    path = script("""
        import torch, torch.distributed as dist
        x = torch.zeros(1)
        dist.init_process_group("gloo")
        rank = dist.get_rank()
        if rank == 0:
            dist.isend(torch.tensor([111.0]), 1, tag=3)
        dist.destroy_process_group()
        dist.init_process_group("gloo")
        if rank == 0:
            dist.send(torch.tensor([5.0]), 1, tag=3)
        else:
            dist.recv(x, 0, tag=3)
            print(x.item())
    """)
    assert launch(path)[1] == ["[rank1] 5.0"]


@pytest.mark.slow
def test_the_host_waits_at_a_barrier_of_streams(script, launch):
    path = script("""
        import time, torch, torch.distributed as dist
        dist.init_process_group("nccl")
        x = torch.ones(1000, 1000)
        begin = time.time()
        for _ in range(100):
            x @ x
        dist.barrier()
        at_barrier = time.time() - begin
        torch.cpu.synchronize()
        print(time.time() - begin - at_barrier < 1e-9 < at_barrier)
    """)
    assert sorted(launch("--hardware", "sim_dgx", path)[1]) == ["[rank0] True", "[rank1] True"]


DIES_IN_BACKWARD = """
    import torch, torch.distributed as dist
    from contextlib import nullcontext
    from torch.nn.parallel import DistributedDataParallel
    dist.init_process_group("gloo")
    model = DistributedDataParallel(torch.nn.Linear(100, 100))
    def averaged(state, bucket):
        future = dist.all_reduce(bucket.buffer(), async_op=True).get_future()
        return future.then(lambda done: done.value()[0] / dist.get_world_size())
    if {hook}:
        model.register_comm_hook(None, averaged)
    with model.join() if {join} else nullcontext():
        for _ in range(50):
            model(torch.ones(1, 100)).sum().backward()
"""


@pytest.mark.slow
@pytest.mark.parametrize("hardware", ["sim_ethernet", pytest.param("sim_dgx", marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    ("hook", "join"), [(False, True), (True, False), (False, False)], ids=["join", "hook", "plain"]
)
def test_a_failed_wait_inside_backward_raises_as_in_torch(script, hardware, hook, join):
    """Not by taking the error for the tensors it expects: as a process, which that would end."""
    path = script(DIES_IN_BACKWARD.format(hook=hook, join=join))
    options = ["--hardware", hardware, "--num-workers", "3", "tracking=none", "hardware.deaths={1: 0.002}"]
    done = module("harness.commands.launch", *options, path)
    assert done.returncode == 1, done.stderr
    assert "error: rank" in done.stderr and "rank 1 died at 0.002 s" in done.stderr
