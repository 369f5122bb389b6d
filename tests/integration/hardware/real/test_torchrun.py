"""hardware=torchrun: ranks that a launcher has started, by torchrun itself, as Slurm would, and on two hosts."""

import os
import re

import numpy as np
import pytest
import torch
from commands import ROOT, command, forked_torchrun
from composed import execution, setup
from pages import page
from small_runs import settings
from torch.distributed.elastic.multiprocessing.errors import ChildFailedError, ProcessFailure
from worlds import by_hand, close_store, free_port, parameters, rows, summary, together, torchrun, world

from hardware.real.cores.topology import Core, Topology, read_topology
from hardware.real.timing.breakdown import Ledger
from hardware.real.torchrun import Torchrun
from hardware.real.world import card
from hardware.real.world.card import Card
from hardware.real.world.world import find_world, joined_world
from hardware.real.world.world_clock import WorldClock
from harness.commands.run.hydra_main import say
from harness.errors import UserError
from harness.runner.program.making import make_program

pytestmark = pytest.mark.linux("hardware=torchrun")

MLP = ["problem=digits_mlp", "problem.dtype=float64", "budget.epochs=0.2", "budget.observations=3"]
TWO = ["algorithm=all_reduce", "algorithm.batch_size=12", "algorithm.learning_rate=0.1", *MLP]
FILES = ["hardware=torchrun", "tracking=files"]


def in_processes(*overrides):
    return execution(*overrides, "tracking=none", "hardware=cpu", "hardware.num_workers=2")


def documented(launcher):
    """The arguments of the run that the manual starts by a launcher."""
    guides = page("docs/guides/gpus.md#Several hosts") + page("docs/guides/slurm.md#A single run")
    (arguments,) = re.findall(rf"^{launcher} (?:--no-python )?twinclock run ([^#\n]*)", guides, re.M)
    return arguments.split()


@pytest.mark.parametrize("file", ["slurm.sbatch", "skypilot.yaml"])
def test_cluster_job_files_start_the_documented_run(file):
    (line,) = re.findall(r"twinclock run (.+) \\\n +checkpoint\.every_s=", (ROOT / "docs" / file).read_text())
    assert line.split() == documented("srun -n 8 --kill-on-bad-exit")


@pytest.fixture(scope="module")
def losses(request):
    """What hardware=cpu comes to with the settings TWO."""
    from harness.runner.evaluation.snapshots import evaluate_snapshots

    composed = setup(*TWO, "tracking=none", "hardware=cpu", "hardware.num_workers=2")
    return [each["train/loss"] for each in evaluate_snapshots(composed.problem, 0, in_processes(*TWO).observations)]


def test_torchrun_gives_the_same_weights_as_local_worker_processes():
    with world(2):
        ranks = execution(*TWO, "tracking=none", "hardware=torchrun")
    assert ranks.failure is None and [each.rank for each in ranks.workers] == [0, 1]
    # the order of sums may differ between a ring's directions; measured differences are 0
    torch.testing.assert_close(parameters(ranks), parameters(in_processes(*TWO)), rtol=1e-12, atol=1e-13)
    assert ranks.facts["hosts"] == [{"name": os.uname().nodename, "ranks": [0, 1]}]
    assert ranks.facts["clocks"] == []  # both ranks read this kernel's


def test_the_offset_between_the_clocks_of_hosts_is_measured(monkeypatch, tmp_path):
    """Rank 0 is made to believe that the other one's is another, where it is the same: the truth is 0."""
    monkeypatch.setattr(card, "TIME_NAMESPACE", tmp_path)
    with world(2):
        done = execution(*TWO, "tracking=none", "hardware=torchrun")
    assert done.failure is None and [reading["rank"] for reading in done.facts["clocks"]] == [1, 1]
    for reading in done.facts["clocks"]:
        assert abs(reading["offset_s"]) <= reading["wrong_by_at_most_s"]


def test_a_ranks_recorded_times_are_converted_to_the_clock_of_rank_0():
    clock = WorldClock(None, 1, ["here", "there"])
    clock.readings = [(10.0, 100.0, 0.0), (20.0, 101.0, 0.0)]  # slower by a tenth
    table = np.array([[10.0, np.inf, np.nan, 15.0]])
    ledger = Ledger(20.0, 1.0, [(12.0, 14.0)], {"all": table}, np.empty((0, 4)), np.empty((0, 2)), 0, None)
    moved = clock.moved(ledger)
    assert (moved.finish_s, moved.pauses, moved.busy_s) == (121.0, [(112.2, 114.4)], 1.0)
    np.testing.assert_array_equal(moved.collectives["all"], [[110.0, np.inf, np.nan, 115.5]])


def test_ranks_of_a_host_are_pinned_unless_the_launcher_has_done_so():
    cores = [Core((cpu,), node=0, socket=0) for cpu in range(4)]

    def seated(*allowed):
        ranks = [Card("host", 1, "machine", "clock", "1.1.1.1", Topology(each), None, None, None) for each in allowed]
        return card.seats(ranks, 1, "spread")

    assert seated(tuple(cores), tuple(cores)) == [(0,), (1,)]
    assert seated(tuple(cores[::-1]), tuple(cores)) == [(3,), (2,)]  # as under a CPU quota
    assert seated(tuple(cores[:2]), tuple(cores[2:])) == [(0, 1), (2, 3)]


@pytest.mark.parametrize(("hosts", "num_notices"), [("large small small", 1), ("large large small", 0)])
def test_a_small_dev_shm_is_noted_on_a_host_with_several_gpus(hosts, num_notices, monkeypatch):
    sizes = {"small": 64 * 2**20, "large": 2**30}
    cards = []
    for rank, host in enumerate(hosts.split()):
        cards.append(Card(host, 1, host, "clock", "1.1.1.1", Topology(()), 0, str(rank), None, sizes[host]))
    monkeypatch.setattr("hardware.real.cores.cuda.has_nccl", lambda: True)
    monkeypatch.setattr(Torchrun, "_cards", cards)
    hardware = Torchrun(3, backend="nccl", pinning=False, pin_policy="spread", intra_op_threads=1, timeout_s=1.0)
    assert ["64 MiB free on host small" in notice for notice in hardware.check()] == [True] * num_notices


@pytest.mark.parametrize(("cpus", "num_notices"), [((0, 1), 1), ((0, 2), 0)])
def test_ranks_that_are_bound_to_the_threads_of_one_core_are_noted(cpus, num_notices, tmp_path, monkeypatch):
    cards = []
    for cpu in cpus:
        folder = tmp_path / f"cpu/cpu{cpu}/topology"
        folder.mkdir(parents=True)
        (folder / "thread_siblings_list").write_text("0-1" if cpu < 2 else "2-3")
        cards.append(Card("host", 1, "host", "clock", "1.1.1.1", read_topology(tmp_path, {cpu}), None, None, None))
    monkeypatch.setattr(Torchrun, "_cards", cards)
    hardware = Torchrun(2, backend="gloo", pinning=False, pin_policy="spread", intra_op_threads=1, timeout_s=1.0)
    assert ["2 ranks share 1 core " in notice for notice in hardware.check()] == [True] * num_notices


def test_a_world_of_one_rank_trains():
    with world(1):
        alone = execution(*MLP, "algorithm=sgd", "algorithm.batch_size=24", "tracking=none", "hardware=torchrun")
    assert alone.failure is None and alone.run_s > 0


def test_servers_are_ranks_of_the_world():
    with world(3):
        composed = setup(*MLP, "algorithm=parameter_server", "tracking=none", "hardware=torchrun")
        done = composed.machine.execute(make_program(composed), lambda samples: None)
    assert done.failure is None and composed.num_workers == 2 and len(done.workers) == 3
    assert done.observations[-1].samples >= make_program(composed).budget_samples


@pytest.mark.slow
def test_torchrun_starts_two_ranks_and_only_rank_0_prints(tmp_path, losses):
    done = torchrun(2, *documented("torchrun --nproc-per-node 2"), *TWO, f"runs_dir={tmp_path}", "tracking=wandb")
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("\n  speedup ") == 1
    assert len(list(tmp_path.glob("*/*/.hydra"))) == 1
    assert len(list(tmp_path.glob("wandb/offline-run-*"))) == 2  # the run and its baseline
    # rtol as of the weights, through losses of order 1
    torch.testing.assert_close([row["train/loss"] for row in rows(tmp_path)][1:], losses, rtol=1e-12, atol=0)
    assert summary(tmp_path)["run/num_workers"] == 2 and "speedup/throughput" in summary(tmp_path)


def slurm(rank, ranks, port):
    numbers = {"PROCID": rank, "LOCALID": rank, "NTASKS": ranks, "JOB_ID": 7, "NODELIST": "localhost"}
    return {"MASTER_PORT": str(port), **{f"SLURM_{name}": str(number) for name, number in numbers.items()}}


@pytest.mark.slow  # find_world reads what Slurm says, below, and two ranks are started by hand
def test_slurm_starts_two_ranks(tmp_path, losses):
    port = free_port()
    told = [*documented("srun -n 8 --kill-on-bad-exit"), *TWO, "tracking=files", "baseline=none"]
    told.remove("algorithm.linear_scaling=true")  # for the eight ranks of the page
    done = together([slurm(rank, 2, port) for rank in range(2)], *told, f"runs_dir={tmp_path}")
    assert [each.returncode for each in done] == [0, 0], done
    assert (done[1].stdout, done[1].stderr) == ("", "")
    torch.testing.assert_close([row["train/loss"] for row in rows(tmp_path)][1:], losses, rtol=1e-12, atol=0)


def test_slurm_tasks_that_ask_for_other_hardware_are_separate_runs():
    task = slurm(1, 2, 1)
    assert joined_world(task, ["hardware=cpu"]) is None
    assert joined_world(task, ["hardware=torchrun"]) == find_world(task)
    assert joined_world(by_hand(2, 1), ["hardware=cpu"]) is not None


def test_a_batch_script_with_several_tasks_is_told_to_use_srun(monkeypatch):
    script = slurm(0, 2, 1) | {"SLURM_JOB_NODELIST": "localhost"}
    assert find_world(script | {"SLURM_STEP_NUM_TASKS": "2"}).size == 2
    assert find_world(script | {"SLURM_NTASKS": "1"}).size == 1
    for name, value in script.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(UserError, match="`srun -n 2` before"):
        setup(*TWO, "hardware=torchrun").hardware.check_there()


def test_a_batch_script_on_several_nodes_is_told_to_use_srun(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, value in {"SLURM_PROCID": "0", "SLURM_JOB_NODELIST": "localhost", "SLURM_JOB_NUM_NODES": "2"}.items():
        monkeypatch.setenv(name, value)
    arguments = ["hardware=torchrun", "problem=least_squares", "algorithm=all_reduce", "tracking=none"]
    done = command(*arguments)
    assert done.returncode == 1 and "put `srun -n 2` before the command" in done.stderr


def test_a_slurm_step_may_have_fewer_tasks_than_its_job():
    job = {**slurm(1, 8, 1), "SLURM_STEP_NUM_TASKS": "2", "SLURM_STEP_NODELIST": "b[07-08]", "SLURM_STEP_ID": "3"}
    del job["MASTER_PORT"]
    found = find_world(job)
    assert (found.size, found.address, found.port) == (2, "b07", 20_703)


MESH = [
    "algorithm=parallel_3d",
    *("algorithm.mesh.data=1", "algorithm.mesh.tensor=2", "algorithm.mesh.pipeline=2", "algorithm.micro_batches=2"),
]


@pytest.mark.parametrize(
    ("ranks", "arguments", "sentence"),
    [
        (2, ["algorithm=sgd"], r"torchrun.* 2 .* 1\b.*per-node 1 .*run"),
        (1, ["algorithm=parameter_server"], r"torchrun.* 1 .* 2\b"),
        (
            2,
            [*MESH, "hardware.num_workers=4"],
            r"torchrun.* 2 .* 4\b",
        ),
        (
            2,
            MESH,
            r" 2 .*algorithm\.mesh.*`torchrun --nproc-per-node 4",
        ),
        (2, ["algorithm=hogwild"], r"hardware=torchrun"),
        (1, ["algorithm=all_reduce", "hardware.backend=nccl"], r"rank 0.*CUDA"),
        (
            1,
            ["algorithm=all_reduce", "hardware.backend=mpi"],
            r"hardware\.backend.*gloo.*nccl",
        ),
    ],
)
def test_a_world_size_that_does_not_match_the_settings_is_refused(ranks, arguments, sentence):
    with world(ranks), pytest.raises(UserError, match=sentence):
        setup(*arguments, "problem=digits_mlp", "tracking=none", "hardware=torchrun")


def test_starting_without_a_launcher_explains_how_to_use_one():
    with pytest.raises(UserError, match="`torchrun --nproc-per-node 2 --no-python twinclock run"):
        setup("algorithm=all_reduce", "problem=digits_mlp", "tracking=none", "hardware=torchrun")


@pytest.mark.slow
def test_a_rank_that_never_joins_is_reported_after_the_timeout(monkeypatch):
    for name, value in by_hand(2, free_port()).items():
        monkeypatch.setenv(name, value)
    with pytest.raises(UserError, match=r"1 of .*2.*=0\.1"):
        setup(*TWO, "tracking=none", "hardware=torchrun", "hardware.timeout_s=0.1")
    close_store()


def failing(tmp_path, *arguments, **options):
    """Exit status and words of both ranks of a world that does not end well, started without torchrun."""
    port = free_port()
    environments = [by_hand(2, port, rank) for rank in range(2)]
    return together(environments, *arguments, f"runs_dir={tmp_path}", "baseline=none", **options)


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        pytest.param(
            ["-m", "seed=0,1"],
            "error: -m runs several jobs, and torchrun .* start it once for each job\n",
            marks=pytest.mark.slow,
        ),
        (["algorithm.learning_rte=1"], r"error: algorithm.learning_rte is not a setting: .*\n"),
    ],
)
def test_a_mistake_is_printed_once_and_ends_all_ranks(tmp_path, arguments, sentence):
    first, second = failing(tmp_path, *TWO, *FILES, *arguments)
    assert first.returncode == second.returncode == 1
    assert re.fullmatch(sentence, first.stderr) and (second.stdout, second.stderr) == ("", "")


@pytest.mark.slow
def test_a_non_finite_loss_is_reported_once(tmp_path):
    first, second = failing(tmp_path, *TWO, *FILES, "algorithm.learning_rate=1e200")
    assert first.returncode == second.returncode == 1
    assert first.stderr.count("error: ") == 1 and "lower algorithm.learning_rate" in first.stderr
    assert (second.stdout, second.stderr) == ("", "")
    assert summary(tmp_path)["run/status"] == "diverged" and len(rows(tmp_path)) > 1


def test_torchrun_prints_the_users_mistake_as_its_last_message(monkeypatch, tmp_path):
    """Torch's own summary closes with what it finds in this file."""
    monkeypatch.setenv("TORCHELASTIC_ERROR_FILE", str(tmp_path / "error.json"))
    say("seed must be >= 0, got -1")
    failure = ProcessFailure(local_rank=0, pid=1, exitcode=1, error_file=str(tmp_path / "error.json"))
    ending = str(ChildFailedError("run.py", {0: failure})).splitlines()[-2:]
    assert ending[0] == "  traceback : error: seed must be >= 0, got -1" and set(ending[1]) == {"="}


def test_hardware_that_starts_workers_itself_is_refused_under_torchrun(monkeypatch):
    for name, value in by_hand(2, 1).items():
        monkeypatch.setenv(name, value)
    with pytest.raises(UserError, match=r"torchrun.*2.*hardware=torchrun"):
        setup("algorithm=all_reduce", "problem=digits_mlp", "tracking=none", "hardware=cpu")


@pytest.mark.gpu
def test_a_rank_on_a_gpu_gives_the_same_result_as_the_cpu():
    """To rtol 1e-12: sums are in another order, exponentials and logarithms another library's."""
    with world(1):
        rank = execution(*TWO, "tracking=none", "hardware=torchrun", "hardware.backend=nccl")
    host = execution(*TWO, "tracking=none", "hardware=cpu", "hardware.num_workers=1")
    torch.testing.assert_close(parameters(rank), parameters(host), rtol=1e-12, atol=1e-12)
    assert rank.facts["devices"][0]["workers"] == [0] and rank.workers[0].device_peak_bytes > 0


@pytest.mark.slow
def test_a_killed_rank_ends_all_ranks_and_snapshots_are_kept(tmp_path):
    """torchrun ends the others, by SIGTERM; who has lost its connection before that says so."""
    victim = ["problem._target_=dying.Dying", "+problem.victim=1", f"+problem.pid_file={tmp_path}/pid"]
    chosen = ["--config-dir", str(ROOT / "tests/support"), "algorithm=all_reduce", *settings("all_reduce"), *victim]
    much = ["budget.epochs=2000", "budget.observations=2000", "baseline=none", f"runs_dir={tmp_path}"]
    done = forked_torchrun(2, ROOT / "run.py", *chosen, *FILES, *much)
    assert done.returncode == 1
    (said,) = re.findall(r"^(?:error|interrupted).*", done.stderr, re.M)
    assert re.match(r"error: worker 1 \(pid \d+\) was killed, or ended in mid-run|interrupted in mid-run", said)
    assert summary(tmp_path)["run/status"] in ("failed", "interrupted") and len(rows(tmp_path)) > 20


@pytest.mark.slow
def test_an_interrupt_ends_all_ranks_and_snapshots_are_kept(tmp_path):
    """As a launcher hands it on: to every rank."""
    (tmp_path / "interrupted.py").write_text(INTERRUPTED)
    chosen = ["--config-dir", str(tmp_path), "algorithm=all_reduce", *settings("all_reduce"), *FILES]
    chosen += ["algorithm._target_=interrupted.Interrupted", "budget.epochs=2000", "budget.observations=2000"]
    first, second = failing(tmp_path, *chosen)
    assert (first.returncode, second.returncode) == (130, 130), first.stderr
    assert first.stderr.startswith("interrupted in mid-run: the results up to epoch ")
    assert (second.stdout, second.stderr) == ("", "")
    assert summary(tmp_path)["run/status"] == "interrupted" and len(rows(tmp_path)) > 50
    assert summary(tmp_path)["toy/rank_hist"] == [1, 1] and summary(tmp_path)["toy/said"] == "by rank 1"


INTERRUPTED = """
import os
import signal

import torch.distributed as dist

from algorithms.all_reduce import AllReduce


class Interrupted(AllReduce):
    def train(self, worker, problem):
        observe, pids = worker.observe, [None] * worker.num_workers
        worker.measure("toy/rank", worker.rank)
        if worker.rank == 1:
            worker.conclude("toy/said", "by rank 1")
        worker.progress.publish()
        dist.all_gather_object(pids, os.getpid())

        def observing(model, samples, updates=1):
            observe(model, samples, updates)
            steps[0] += 1
            if worker.rank == 0 and steps[0] == 500:
                for pid in pids:
                    os.kill(pid, signal.SIGINT)

        steps, worker.observe = [0], observing
        super().train(worker, problem)
"""
