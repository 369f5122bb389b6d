"""torchrun's command line, and its rules for restarts, on simulated hardware."""

import pytest
from torch.distributed.run import get_args_parser

from harness.commands.launch import torchrun_flags
from harness.commands.launch.arguments import launches
from harness.errors import UserError

NAMES = "RANK LOCAL_RANK LOCAL_WORLD_SIZE GROUP_RANK WORLD_SIZE"
PRINTS = "import os; print(__name__, *(os.environ[name] for name in {!r}.split()))"


def test_every_flag_of_torchrun_is_known_in_all_spellings_and_takes_as_many_values():
    of_runs = [action for action in get_args_parser()._actions if action.dest not in ("help", "print_completion")]
    theirs = {flag: action.nargs == 0 for action in of_runs for flag in action.option_strings}
    names = torchrun_flags.FLAGS
    ours = {flag: name in torchrun_flags.SWITCHES for name in names for flag in torchrun_flags.spellings(name)}
    assert theirs.items() <= ours.items()


@pytest.mark.parametrize(
    ("flags", "layouts"),
    [
        ("", [(None, None, None)]),
        ("--standalone", [(1, 1, 1)]),
        ("--nproc_per_node=4", [(4, 1, 4)]),
        ("--nnodes 1:3 --nproc-per-node 2", [(6, 3, 2)]),
        ("--nnodes 2,1 --nproc-per-node gpu", [(None, 1, "auto"), (None, 2, "auto")]),
        ("--num-workers 4,1", [(1, None, None), (4, None, None)]),
    ],
)
def test_numbers_of_ranks(flags, layouts):
    found = launches([*flags.split(), __file__, "--nnodes=9"])
    assert [(each.num_workers, each.num_nodes, each.ranks_per_node) for each in found] == layouts
    assert found[0].arguments == ["--nnodes=9"]


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ("--nproc-per-node 0", ["--nproc-per-node", ">= 1"]),
        ("--nnodes two", ["--nnodes", "whole number", "two"]),
        ("--nnodes 2 --num-workers 4", ["--num-workers", "give --nnodes and --nproc-per-node"]),
        ("--max-restarts -1", ["--max-restarts", ">= 0"]),
        ("--monitor-interval 0", ["--monitor-interval", "> 0"]),
        ("--no-python", ["--no-python"]),
        ("--steps 1", ["--steps", ">= 2"]),
        ("--num-workers 1,2 --timeline t.json.gz", ["--timeline", "leave it out"]),
        ("-m", ["-m", "no such module"]),
    ],
)
def test_a_mistake_names_the_flag_and_the_fix(flags, words):
    with pytest.raises(UserError) as refusal:
        launches([*flags.split(), __file__])
    assert all(each in str(refusal.value) for each in words), refusal.value


def test_stragglers_are_refused_on_real_hardware(launch):
    done = launch("print(1)", "--hardware cpu --num-workers 1 hardware.stragglers={0:4.0}")
    assert done.status == 1 and "hardware.stragglers" in done.words and "{}" in done.words


@pytest.mark.slow
def test_a_module_finds_the_nodes_and_the_rendezvous_of_its_command_line(launch):
    flags = "--hardware sim_edges --nnodes 2 --nproc_per_node 1 --rdzv-id job --master_port=1234 --role trainer"
    text = PRINTS.format(f"{NAMES} TORCHELASTIC_RUN_ID MASTER_PORT ROLE_NAME")
    done = launch(text, f"{flags} --local-ranks-filter 1 --tee 3 -m", name="train")
    assert done.lines == ["[rank1] __main__ 1 0 1 1 2 job 1234 trainer"]
    assert done.records[0].manifest()["config"]["hardware"]["network"]["devices_per_host"] == 1


def test_a_node_has_no_more_ranks_than_the_hardware_has_gpus(launch):
    done = launch("", "--hardware sim_dgx --nproc-per-node 9")
    assert done.status == 1 and all(
        each in done.words for each in ("--nproc-per-node", "devices_per_host=8", "--nnodes")
    )
    assert not done.records


FAILS = """
    import os, pathlib, signal, sys, time
    rank, count = int(os.environ["RANK"]), os.environ["TORCHELASTIC_RESTART_COUNT"]
    starts = pathlib.Path(f"starts{rank}")
    with starts.open("a") as file:
        file.write(count)
    time.sleep(1.03)
    if rank == 1 and len(starts.read_text()) <= 2:
        sys.exit(3)
    time.sleep(20)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("backend", "counts"), [("static", "012"), ("c10d", "000")])
def test_all_ranks_start_again_and_each_agent_counts_for_itself(launch, tmp_path, backend, counts):
    done = launch(FAILS, f"--nnodes 2 --max-restarts 2 --rdzv-backend {backend}")
    assert done.status == 0
    assert [(tmp_path / f"starts{rank}").read_text() for rank in range(2)] == [counts, "012"]
    assert [each["time_s"] for each in done.summary["run/restarts"]] == pytest.approx([1.1, 2.2])  # looks every 0.1 s
    assert done.summary["time/run_s"] == pytest.approx(2.2 + 21.03)


@pytest.mark.slow
def test_without_a_restart_left_the_failure_is_that_of_the_command(launch):
    done = launch(FAILS, "--num-workers 2 --max-restarts 1")
    assert done.status == 3 and done.summary["run/status"] == "failed" and len(done.summary["run/restarts"]) == 1


@pytest.mark.slow
def test_a_death_happens_once_and_the_others_get_sigterm(launch, tmp_path):
    text = """
        import os, signal, time
        signal.signal(signal.SIGTERM, lambda *_: open(f"saved{os.environ['RANK']}", "w").close())
        time.sleep(5)
    """
    done = launch(text, "--num-workers 2 --max-restarts 3 +hardware.deaths.1=2.05")
    assert done.status == 0 and (tmp_path / "saved0").exists(), done.words
    assert done.summary["time/run_s"] == pytest.approx(2.1 + 5) and len(done.summary["run/restarts"]) == 1
