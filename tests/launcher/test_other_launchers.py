"""The launchers of other packages: their script runs in the simulation, or the error says what to type."""

import shlex

import pytest

from harness.commands.launch.arguments import launches
from harness.errors import UserError


@pytest.fixture(autouse=True)
def _script(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LOCAL_RANK", "1")
    (tmp_path / "train.py").touch()


@pytest.mark.parametrize(
    ("command", "ranks", "arguments"),
    [
        ("--nproc-per-node 2 train.py -- --depth=2 -- x", 2, "--depth=2 -- x"),
        ("--num-workers 1 -m torch.distributed.run --standalone --nproc_per_node=3 train.py -- -x", 3, "-x"),
        ("--nproc-per-node 2 /env/bin/torchrun --nnodes 2 -m train -x", 4, "-x"),
        ("-m torch.distributed.launch --nproc_per_node 2 train.py -x", 2, "--local-rank=1 -x"),
        ("-m torch.distributed.launch --use_env --nproc_per_node 2 train.py -x", 2, "-x"),
        ("deepspeed --num_gpus 4 --num_nodes=2 train.py --deepspeed", 8, "--local_rank=1 --deepspeed"),
        ("-m deepspeed.launcher.runner --no_local_rank --num_gpus=2 --module train", 2, ""),
    ],
)
def test_the_script_of_a_launcher_gets_its_ranks_and_arguments(command, ranks, arguments):
    (found,) = launches(command.split())
    assert (found.source().name, found.num_workers) == ("train.py", ranks)
    assert found.arguments_of_rank() == arguments.split()


@pytest.mark.parametrize(
    ("command", "typed", "lost"),
    [
        (
            "--hardware sim_dgx --nproc-per-node 1 -m accelerate.commands.launch --multi_gpu --num_processes 2 "
            "--main_process_port 29751 train.py -x",
            "twinclock launch --hardware sim_dgx --num-workers 2 train.py -x",
            "",
        ),
        (
            "--fake tracking=none /env/bin/accelerate launch --mixed_precision=bf16 --config_file a.yaml train.py",
            "ACCELERATE_MIXED_PRECISION=bf16 twinclock launch --fake tracking=none train.py",
            "--config_file",
        ),
        ("deepspeed -H hosts --num_gpus 2 train.py", "twinclock launch deepspeed --num_gpus 2 train.py", "-H"),
    ],
)
def test_a_launcher_that_does_more_is_refused_with_a_command_that_is_accepted(command, typed, lost):
    with pytest.raises(UserError) as refusal:
        launches(command.split())
    _, found, behind = str(refusal.value).split("`")
    assert found == typed and (lost in behind if lost else not behind)
    assert launches(shlex.split(typed.partition("twinclock launch")[2]))


@pytest.mark.slow
def test_a_script_cannot_start_a_launcher(launch):
    done = launch(
        """
        import os, subprocess, sys
        from torch.distributed.launcher.api import elastic_launch
        for start in (
            lambda: subprocess.run([sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2", "a.py"]),
            lambda: subprocess.run("cd . && A=1 accelerate launch --num_processes 2 a.py", shell=True),
            lambda: os.system("deepspeed --num_gpus=2 a.py"),
            lambda: elastic_launch(None, print)(),
            lambda: subprocess.run(["echo", "torchrun", "is only named"]),
        ):
            try:
                start()
            except ValueError as error:
                print(str(error).rpartition(": ")[2])
        """,
        "--num-workers 1",
    )
    fixes = [
        "`twinclock launch --nproc-per-node 2 a.py`",
        "`twinclock launch --num-workers 2 a.py`",
        "`twinclock launch deepspeed --num_gpus 2 a.py`",
        "torch.multiprocessing.spawn",
        "torchrun is only named",
    ]
    assert all(fix in line for fix, line in zip(fixes, done.lines, strict=True)), done.lines
