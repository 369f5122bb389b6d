"""The command that a sweep offers for a fair comparison."""

import shlex
from itertools import product
from types import SimpleNamespace

import pytest
from run_folders import write_run

from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.text.run_caveats import describe_run_caveats
from harness.compare.text.tuning import join_commands, widen_tune_command
from harness.records.record import Record


def test_the_sweep_and_its_report_offer_to_tune_all_algorithms_also_those_without_the_warning(tmp_path):
    for number, (name, seed) in enumerate(product(("ddp", "gossip", "hogwild"), (0, 1))):
        command = f"twinclock tune algorithm={name} seed={seed} problem=digits_mlp"
        warning = None if name == "hogwild" else f"it is unfair; for a fair comparison: {command}"
        summary = {"speedup__tune_command": command, "run__warning": warning, "perf__time_per_epoch_s": 1.0}
        Record(write_run(tmp_path / str(number), algorithm=name, seed=seed, **summary)).amend({"group": "sweep"})
    runs, _ = read_runs([tmp_path])
    offer = "it is unfair; for a fair comparison: twinclock tune algorithm=ddp,gossip,hogwild problem=digits_mlp"
    (table,) = tables(runs)
    assert [*describe_run_caveats(table.lines)] == [("warning", f"in 2 rows of ddp and gossip, {offer}")]


@pytest.mark.parametrize(
    ("workers", "optimizers", "has_recipes", "offers_recipe"),
    [
        ((2, 4, 8), ("sgd",), True, True),
        ((2, 4), ("sgd",), True, False),  # four rows cost hardly more than a recipe, on however many machines
        ((2, 4, 8), ("sgd", "adam"), True, False),  # a recipe has one optimizer
        ((2, 4, 8), ("sgd",), False, False),  # the runs have a schedule, or a typed rate
    ],
)
def test_a_sweep_offers_a_recipe_only_where_one_saves_most_of_the_tuning(
    workers, optimizers, has_recipes, offers_recipe
):
    runs = []
    for name, count, optimizer, machine in product(("ddp", "gossip"), workers, optimizers, ("sim_cpu", "sim_dgx")):
        common = f"problem=mine algorithm/optimizer={optimizer} hardware={machine}"
        summary = {"speedup/tune_command": f"twinclock tune algorithm={name} hardware.num_workers={count} {common}"}
        if has_recipes:
            summary["speedup/recipe_command"] = f"twinclock tune --recipe {common}"
        runs.append(SimpleNamespace(summary=summary))
    offer = widen_tune_command(f"unfair: {runs[0].summary['speedup/tune_command']}", runs)
    if offers_recipe:
        assert offer == "unfair: twinclock tune --recipe problem=mine algorithm/optimizer=sgd hardware=sim_cpu"
    else:
        assert offer.startswith("unfair: twinclock tune algorithm=ddp,gossip hardware.num_workers=2,4")


def test_a_joined_command_keeps_its_folders_and_lists_and_leaves_the_rate_to_the_tuning():
    start = ["twinclock", "tune", "--config-dir=my study", "~target.loss", "seed=3"]
    commands = []
    for sizes, rate in product(("[8,8]", "[16]"), (0.1, 0.2)):
        commands.append(shlex.join([*start, f"problem.hidden_sizes={sizes}", f"algorithm.learning_rate={rate}"]))
    assert shlex.split(join_commands(commands)) == [*start, "problem.hidden_sizes=[8,8],[16]"]
