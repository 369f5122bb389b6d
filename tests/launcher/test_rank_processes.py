"""Ranks of the launcher are processes: programs that count on that, how they end, and that threads compute the same."""

import json
import multiprocessing
import os
import signal
import subprocess
from itertools import product
from pathlib import Path
from textwrap import dedent

import pytest
from commands import Python
from extras import needs
from patience import PATIENCE_S, wait_for

from hardware.launcher.common.guard import children
from hardware.launcher.simulated.ranks import arena, huge_pages, wire
from harness.commands.launch.command import main
from harness.environment.processes import has_ended
from harness.settings.build import build
from harness.settings.composing import composed

pytestmark = pytest.mark.linux("the launcher")

PROGRAMS = Path(__file__).parent / "programs"
NEEDS = {"accelerate_state": needs("accelerate"), "lightning_metrics": needs("lightning")}
RIGHT = {
    "accelerate_state": ["[rank0] 0 of 2", "[rank1] 1 of 2"],
    "cleanup_at_exit": ["[rank0] rank 0 leaves", "[rank1] rank 1 leaves"],
    "hydra_main": ["[rank0] sum 2.0", "[rank1] sum 2.0"],
    "lightning_metrics": ["[rank0] True"],
    "longer_buffer": ["[rank1] [0.0, 1.0, 2.0, 3.0, 0.0, 0.0]"],
    "only_master_prints": ["[rank0] loss 0.5 on rank 0"],
    "os_exit": ["[rank0] done 0", "[rank1] done 1"],
    "wandb_init": ["[rank0] initialised"],
}


@pytest.fixture
def launch(tmp_path, capsys):
    """Runs a script in this process, as all ranks: its status, the lines of its output, and what is said beside."""

    def run(text, *options, workers=2):
        path = text if isinstance(text, Path) else tmp_path / "script.py"
        if path is not text:
            path.write_text(dedent(text))
        status = main(["--num-workers", str(workers), "--log-rank", "all", "tracking=none", *options, str(path)])
        seen = capsys.readouterr()
        return status, seen.out.splitlines(), seen.err

    return run


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")  # those of other packages
@pytest.mark.parametrize("name", [pytest.param(name, marks=NEEDS.get(name, ())) for name in RIGHT])
def test_scripts_that_rely_on_separate_processes_work(launch, name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # where Hydra writes
    status, lines, errors = launch(PROGRAMS / f"{name}.py")
    assert status == 0, errors
    assert [line for line in lines if line in RIGHT[name]] == RIGHT[name], lines
    assert "-ethernet-w2-s0" in errors


def test_remote_procedure_calls_are_refused(launch):
    status, _, errors = launch(PROGRAMS / "rpc.py")
    assert status == 1 and "error: torch.distributed.rpc cannot be simulated" in errors


TRAINS = """
    import torch
    import torch.distributed as dist
    from torch.nn.parallel import DistributedDataParallel
    rank = dist.get_rank()
    torch.manual_seed(0)
    layers = [torch.nn.Linear(40, 40) for _ in range(4)]
    model = DistributedDataParallel(torch.nn.Sequential(*layers), bucket_cap_mb=0.01)
    optimizer = torch.optim.AdamW(model.parameters())
    batches = torch.Generator().manual_seed(rank)
    for _ in range(5):
        loss = model(torch.randn(3 + rank, 40, generator=batches)).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        seen.append((loss.item().hex(), now().hex()))
    if rank == 0:
        dist.send(torch.ones(7), 1, tag=3)
    elif rank == 1:
        dist.recv(torch.ones(7), tag=3)
    seen.append((sum(each.double().sum().item() for each in model.parameters()).hex(), now().hex()))
"""


@pytest.mark.slow(except_for=["sim_ethernet-settings3"])
@pytest.mark.parametrize(
    ("hardware", "settings"),
    [
        ("sim_ethernet", ["hardware.compute.jitter=exponential"]),
        ("sim_dgx", ["hardware.compute.jitter=exponential"]),
        ("sim_ethernet", ["hardware.protocol.after_computing_s=1e-4", "hardware.protocol.core_share=0.5"]),
        (
            "sim_ethernet",
            ["hardware.protocol.call_s=1e-4", "hardware.protocol.skew=0.1", "hardware.compute.view_s=1e-6"],
        ),
    ],
)
def test_processes_compute_what_threads_do_in_the_same_virtual_time(launch, hardware, settings):
    script = "import json, torch.distributed as dist\nfrom time import perf_counter as now\n"
    script += f"dist.init_process_group()\nseen = []\n{dedent(TRAINS)}\nprint(json.dumps([rank, seen]))"
    status, lines, errors = launch(script, "--hardware", hardware, *settings, workers=3)
    assert status == 0, errors
    processes = dict(json.loads(line.split("] ", 1)[1]) for line in lines)

    threads = {}

    def body(place):
        seen = threads[place.rank] = []
        exec(dedent(TRAINS), {"seen": seen, "now": place.clock.now})

    node = composed([f"hardware={hardware}", "hardware.num_workers=3", *settings], None).hardware
    simulation = build(node, "hardware").simulation(seed=0)
    simulation.run(body, lambda: None)
    assert simulation.failure is None
    assert {rank: [tuple(pair) for pair in seen] for rank, seen in processes.items()} == threads


@pytest.mark.slow
def test_ranks_have_memory_of_their_own_also_if_the_launcher_has_huge_pages(launch, monkeypatch):
    monkeypatch.setattr(huge_pages, "FROM_RANKS", 2)
    status, lines, errors = launch(PROGRAMS / "only_master_prints.py")
    assert (status, lines) == (0, RIGHT["only_master_prints"]), errors


ENDS = {
    "os.kill(os.getpid(), signal.SIGKILL)": (1, "error: rank 1 was killed by SIGKILL; the system does that where"),
    "ctypes.string_at(0)": (1, "error: rank 1 was killed by SIGSEGV, at "),
    "os._exit(3)": (3, "error: rank 1 exited with status 3"),
    "raise ValueError('no data')": (1, "error: rank 1 failed: ValueError: no data"),
}


@pytest.mark.slow(except_for=["threading.Event().wait()-os._exit(3)"])
@pytest.mark.parametrize(
    ("others", "line"),
    [*product(["dist.barrier()", "threading.Event().wait()"], ENDS)],
)
def test_a_rank_that_fails_is_named_also_while_others_compute(launch, line, others):
    status, _, errors = launch(
        f"""
        import ctypes, os, signal, threading
        import torch.distributed as dist
        dist.init_process_group("gloo")
        if dist.get_rank() == 1:
            {line}
        {others}
        """,
        workers=3,
    )
    assert status == ENDS[line][0] and ENDS[line][1] in errors


WORKING = """
    import os, subprocess, threading, torch
    from torch.utils.data import DataLoader
    import torch.distributed as dist
    dist.init_process_group("gloo")
    batches = iter(DataLoader(torch.arange(1000), num_workers=1))
    next(batches)
    program = subprocess.Popen(["sh", "-c", "sleep 1000 & sleep 1000"])
    subprocess.run(["sh", "-c", "setsid sleep 1000 &"])
    print("process", os.getpid())
    dist.barrier()
    print("begun")
    threading.Event().wait()
"""


@pytest.mark.slow(except_for=["9--9"])
@pytest.mark.parametrize(
    ("ends", "status"),
    [
        (signal.SIGINT, 130),
        (signal.SIGKILL, -signal.SIGKILL),
        pytest.param(signal.SIGTERM, 130, marks=pytest.mark.slow),
        pytest.param("a rank is killed", 1, marks=pytest.mark.slow),
    ],
)
def test_no_process_outlives_the_launcher(tmp_path, ends, status):
    path = tmp_path / "script.py"
    path.write_text(dedent(WORKING))
    command = ["-m", "harness.commands.launch", "--num-workers", "2", "--log-rank", "all"]
    with Python([*command, "tracking=none", path]) as launcher:
        ranks = [int(launcher.stdout.readline().split()[2]) for _ in range(2)]
        assert "begun" in launcher.stdout.readline()
        wait_for(lambda: len(below(ranks[0]) + below(ranks[1])) == 10)  # a worker, a shell and 3 programs in each rank
        family = [*ranks, *below(ranks[0]), *below(ranks[1])]
        if status == 1:
            os.kill(ranks[1], signal.SIGKILL)
        else:
            launcher.send_signal(ends)
        launcher.wait(PATIENCE_S)
        wait_for(lambda: not any(map(runs, family)))
    assert launcher.returncode == status


def below(pid):
    """The processes that this one has started, those that these have started, and so on."""
    found = children(pid)
    return [*found, *(other for child in found for other in below(child))]


def runs(pid):
    return not has_ended(int(pid))


def test_a_rank_ends_as_python_does(launch, tmp_path):
    script = f"""
        import os, threading, time
        rank = os.environ["RANK"]
        kept = open({str(tmp_path)!r} + "/left_open" + rank, "w")
        kept.write("written")
        threading.Thread(target=lambda: (time.sleep(0.1), print("thread ends"))).start()
        print("script ends")
    """
    assert launch(script)[1] == [f"[rank{rank}] {what} ends" for rank in range(2) for what in ("script", "thread")]
    assert [(tmp_path / f"left_open{rank}").read_text() for rank in range(2)] == ["written"] * 2


def test_pdb_stops_in_the_rank_that_is_shown(tmp_path):
    path = tmp_path / "script.py"
    path.write_text("import os\nrank = int(os.environ['RANK'])\nbreakpoint()\nprint('after', rank)\n")
    command = ["-m", "harness.commands.launch", "--num-workers", "2", "--log-rank", "1"]
    with Python([*command, "tracking=none", path], stdin=subprocess.PIPE) as launcher:
        printed, errors = launcher.communicate("p rank + 41\nrank = 7\nc\n", PATIENCE_S)
    assert launcher.returncode == 0, errors
    assert "(Pdb) 42\n" in printed and "[rank1] after 7\n" in printed


@pytest.mark.slow
def test_a_rank_names_the_start_method_that_python_would(launch, monkeypatch):
    as_in_python_3_14 = {"_default_context": multiprocessing.get_context("forkserver"), "_actual_context": None}
    for name, value in as_in_python_3_14.items():
        monkeypatch.setattr(multiprocessing.context._default_context, name, value)
    script = """
        import multiprocessing, os
        if os.environ["RANK"] == "1":
            multiprocessing.set_start_method("spawn")
        print(multiprocessing.get_start_method())
    """
    assert launch(script)[1] == ["[rank0] forkserver", "[rank1] spawn"]


def test_async_save_works_during_training(launch, tmp_path):
    script = f"""
        import torch, torch.distributed as dist
        from torch.distributed import checkpoint
        dist.init_process_group("gloo")
        state = {{"weight": torch.ones(3) * 5}}
        saved = checkpoint.async_save(state, checkpoint_id={str(tmp_path / "saved")!r})
        dist.all_reduce(torch.ones(3))
        saved.result()
        state["weight"].zero_()
        checkpoint.load(state, checkpoint_id={str(tmp_path / "saved")!r})
        print(state["weight"].tolist())
    """
    status, lines, errors = launch(script)
    assert status == 0, errors
    assert lines == [f"[rank{rank}] [5.0, 5.0, 5.0]" for rank in range(2)]


@pytest.mark.slow
def test_the_users_number_of_threads_stays(launch, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    names = ("OMP_NUM_THREADS", "ROLE_NAME", "TORCHELASTIC_RESTART_COUNT", "TORCHELASTIC_MAX_RESTARTS")
    script = f"import os; print(*(os.environ[name] for name in {names}))"
    assert launch(script, workers=1)[1] == ["[rank0] 3 default 0 0"]


@pytest.mark.slow
def test_operations_that_are_never_waited_for_free_their_memory(launch, monkeypatch):
    monkeypatch.setattr(arena, "SIZE_BYTES", 2**22)
    script = """
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        x = torch.ones(2**16)
        for _ in range(100):
            dist.all_reduce(x, dist.ReduceOp.MAX, async_op=True)
            dist.send(x, 1) if dist.get_rank() == 0 else dist.recv(x, 0)
            dist.barrier()
        print(x.sum().item())
    """
    status, lines, errors = launch(script)
    assert status == 0, errors
    assert lines == ["[rank0] 65536.0", "[rank1] 65536.0"]


def test_a_message_may_be_larger_than_the_pipe():
    here, there = wire.wire()
    message = ("x" * 2**20, 1.5, None)
    pid = os.fork()
    if not pid:
        there.send(there.receive())
        os._exit(0)
    there.close()
    here.send(message)
    assert here.receive() == message
    with pytest.raises(wire.Ended):
        here.receive()
    os.waitpid(pid, 0)
    here.close()
