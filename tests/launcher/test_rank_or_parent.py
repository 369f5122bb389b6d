"""What a script does decides whether it runs in every rank or once, and whether its processes are ranks or helpers."""

from itertools import product

import pytest

from hardware.launcher.common import waiting

HEAD = """
    # This comment names spawn, start_processes, Process() and NODE_RANK.
    import os, subprocess, sys, threading, time
    from pathlib import Path
    import torch, torch.distributed as dist, torch.multiprocessing as mp

    def note_run():
        with open("runs.txt", "a") as file:
            file.write("x")

    def step(steps):
        optimizer = torch.optim.SGD([torch.nn.Parameter(torch.ones(1))])
        for _ in range(steps):
            if dist.is_initialized():
                dist.all_reduce(torch.ones(256))
            optimizer.step()

    def train(index=None):
        dist.init_process_group("gloo")
        step(3)
        dist.destroy_process_group()

    def prepare(part, stage):
        Path(f"{stage}-{os.environ['RANK']}-{part}").touch()
"""
SIMULATED, REAL = "sim_ethernet", "cpu"


@pytest.fixture(autouse=True)
def _wait_briefly(monkeypatch):
    """Shorten the patience of simulated ranks, which are forks of this process."""
    monkeypatch.setattr(waiting, "STILL_S", 0.25)


def assert_ran_in_both_ranks(done):
    assert done.status == 0, done.words
    summary = done.summary
    assert (summary["progress/update"], summary["comm/bytes_per_update"]) == (3, 2 * 1024)
    assert "run/spawns" not in summary and "note:" not in done.words


WAITS = {
    "busy": "while not os.path.exists('ready1'): pass",
    "event": "while not os.path.exists('ready1'): threading.Event().wait(0.05)",
    "program": "subprocess.run('until [ -e ready1 ]; do sleep 0.05; done', shell=True)",
    "one sleep": "time.sleep(3); assert os.path.exists('ready1')",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hardware", "wait"),
    [*product([SIMULATED, REAL], WAITS)],
)
def test_rank_0_can_wait_for_the_file_of_another_rank(launch, hardware, wait):
    script = f"""
    Path("ready" + os.environ["RANK"]).touch()
    {WAITS[wait]}
    train()
    """
    assert_ran_in_both_ranks(launch(HEAD + script, f"--hardware {hardware} --num-workers 2"))


@pytest.mark.slow
@pytest.mark.parametrize("pause", ["time.sleep(0.01)", "threading.Event().wait(0.1)"])
def test_a_script_that_never_reads_its_rank_can_wait_too(launch, monkeypatch, pause):
    monkeypatch.setattr(waiting, "IDLE_S", 0.5)
    script = f"""
    note_run()
    while os.path.getsize("runs.txt") < 2:
        {pause}
    train()
    """
    assert_ran_in_both_ranks(launch(HEAD + script, "--num-workers 2"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hardware", "method"),
    [*product([SIMULATED, REAL], ["fork", "spawn", "forkserver"])],
)
def test_each_rank_has_helpers_before_in_and_after_its_group(launch, tmp_path, hardware, method):
    script = f"""
    if __name__ == "__main__":
        mp.start_processes(prepare, ("before",), nprocs=2, start_method="{method}")
        dist.init_process_group("gloo")
        mp.start_processes(prepare, ("in",), nprocs=2, start_method="{method}")
        step(3)
        dist.destroy_process_group()
        mp.start_processes(prepare, ("after",), nprocs=2, start_method="{method}")
    """
    assert_ran_in_both_ranks(launch(HEAD + script, f"--hardware {hardware} --num-workers 2"))
    expected = {"-".join(each) for each in product(["before", "in", "after"], "01", "01")}
    assert {path.name for path in tmp_path.glob("*-?-?")} == expected


@pytest.mark.slow
def test_one_rank_of_several_nodes_has_helpers_while_the_others_wait(launch):
    script = """
    if os.environ["RANK"] == "0":
        mp.start_processes(prepare, ("shard",), nprocs=3, start_method="fork")
    while not os.path.exists("shard-0-2"):
        time.sleep(0.01)
    train()
    """
    assert_ran_in_both_ranks(launch(HEAD + script, "--nnodes 2"))


@pytest.mark.slow
@pytest.mark.parametrize("hardware", [SIMULATED, REAL])
def test_a_process_that_could_make_a_group_and_does_not_is_a_helper(launch, tmp_path, hardware):
    script = """
    def work(trains):
        train() if trains else note_run()

    def run_helper():
        helper = mp.get_context("fork").Process(target=work, args=(False,))
        helper.start()
        helper.join()

    run_helper()
    work(True)
    run_helper()
    """
    assert_ran_in_both_ranks(launch(HEAD + script, f"--hardware {hardware} --num-workers 2"))
    assert (tmp_path / "runs.txt").read_text() == "xxxx"


@pytest.mark.slow
def test_a_script_without_a_group_runs_in_every_rank_if_it_knows_its_rank(launch, tmp_path):
    script = """
    mp.start_processes(prepare, (os.environ["RANK"],), start_method="fork")
    """
    done = launch(HEAD + script, "--num-workers 2")
    assert "run/spawns" not in done.summary
    assert sorted(path.name for path in tmp_path.glob("?-?-?")) == ["0-0-0", "1-1-0"]


CHILDREN = {
    "process": "(child := mp.get_context('fork').Process(target=total)).start(); child.join()",
    "spawn": "mp.start_processes(total, (int(os.environ['RANK']), 4), nprocs=2, start_method='fork')",
}


@pytest.mark.slow(except_for=["process"])
@pytest.mark.parametrize("start", CHILDREN)
def test_real_ranks_may_leave_their_common_group_to_their_children(launch, start):
    script = f"""
    def total(index=-1, parent=0, size=-1):
        dist.init_process_group("gloo", rank=2 * parent + index, world_size=size)
        dist.all_reduce(count := torch.ones(()))
        print(count.item() == dist.get_world_size() == max(2, size))
        dist.destroy_process_group()

    {CHILDREN[start]}
    """
    done = launch(HEAD + script, "--hardware cpu --num-workers 2")
    assert (done.status, done.lines) == (0, ["[rank0] True"]), done.words


PARENTS = {  # what the parent does first, and the function of its spawn
    "copies its variables and waits": ("dict(os.environ); time.sleep(1); threading.Event().wait(0.6)", "train"),
    "has ranks whose code hides their group": ("os.getenv('RANK')", "lambda index: globals()['tr' + 'ain']()"),
    "has ranks that only step": ("os.getenv('RANK')", "lambda index: step(3)"),
}


@pytest.mark.slow(except_for=["cpu-has ranks whose code hides their group"])
@pytest.mark.parametrize(
    ("hardware", "parent"),
    [*product([SIMULATED, REAL], PARENTS)],
)
def test_a_parent_runs_once(launch, tmp_path, monkeypatch, hardware, parent):
    monkeypatch.setattr(waiting, "STILL_S", 0.5 if "waits" in parent else 60.0)
    first, function = PARENTS[parent]
    script = f"""
    note_run()
    {first}
    getattr(mp, "start_" + "processes")({function}, nprocs=2, start_method="fork")
    for _ in range(2):
        time.sleep(0.01)
    """
    done = launch(HEAD + script, f"--hardware {hardware} --num-workers 3")
    assert done.status == 0 and (tmp_path / "runs.txt").read_text() == "x", done.words
    assert [(each["ranks"], each["steps"]) for each in done.summary["run/spawns"]] == [(2, 3)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hardware", "first"),
    [*product([SIMULATED, REAL], ["time.sleep(int(os.environ['WORLD_SIZE']))", "train()"])],
)
def test_a_parent_that_began_as_a_rank_goes_on_alone_with_a_note(launch, hardware, first):
    script = f"""
    {first}
    mp.start_processes(train, nprocs=2, start_method="fork")
    """
    done = launch(HEAD + script, f"--hardware {hardware} --num-workers 3")
    assert "note: the script ran in every rank" in done.words
    assert [(each["ranks"], each["steps"]) for each in done.summary["run/spawns"]] == [(2, 3)]


@pytest.mark.slow
def test_a_comment_does_not_give_each_node_a_parent(launch):
    done = launch(HEAD + "    mp.start_processes(train, nprocs=2, start_method='fork')", "--hardware sim_edges")
    assert done.summary["run/num_workers"] == 2
