"""`twinclock show` prints for a real run on cores the command of its simulated twin, which `compare` pairs with it."""

import json
import shlex

import pytest
from commands import command, module
from composed import unchecked

from harness.compare.grouping.cells import cells
from harness.compare.grouping.twins import twins
from harness.compare.reading.runs import read_runs
from harness.runner.advice.twin_command import summarize_twin
from harness.runner.build import build_setup
from harness.settings.composing import composed

TINY = ["algorithm=gossip", "problem=digits_mlp", "budget.epochs=0.1", "budget.observations=2"]
TINY += ["baseline=none", "tracking=files"]


def arguments_of(line):
    words = shlex.split(line)
    return words[words.index("run" if "run" in words else "run.py") + 1 :]


def twin_of(*overrides):
    return arguments_of(summarize_twin(build_setup(composed(overrides, as_hydra=True)))["run/twin_command"])


@pytest.mark.slow
def test_the_printed_command_runs_and_is_paired_with_the_real_run(tmp_path):
    options = tmp_path / "my options"
    (options / "experiment").mkdir(parents=True)
    (options / "experiment/mine.yaml").write_text("# @package _global_\nhardware:\n  pin_policy: fill\n")
    runs = tmp_path / "my runs"
    given = ["--config-dir", options, "experiment=mine", "hardware=numa2", "hardware.num_workers=2", *TINY]
    real = command(*given, "hardware.transport=gloo", runs_dir=runs)
    assert real.returncode == 0, real.stderr
    (folder,) = runs.glob("*/*numa2")
    (line,) = [
        line for line in module("harness.commands.show", folder).stdout.splitlines() if line.startswith("  twin ")
    ]
    simulated = command(*arguments_of(line))
    assert simulated.returncode == 0, simulated.stderr
    assert "run/twin_command" not in json.loads(next(runs.glob("*/*sim_here/summary.json")).read_text())
    (manifest,) = [json.loads(each.read_text()) for each in runs.glob("*/*sim_here/manifest.json")]
    memory = manifest["config"]["hardware"]["memory"]
    assert (memory["sockets"], memory["pin_policy"], memory["memory_policy"]) == (2, "fill", "interleave")
    (pair,) = twins(cells(read_runs([str(runs)])[0]))
    assert [cell.kind for cell in pair.cells] == ["real", "simulated"]


def test_the_twin_keeps_stragglers_and_other_settings_but_names_no_real_run():
    given = ["algorithm=gossip", "problem=digits_mlp", "problem.hidden_sizes=[8,8]", "seed=3"]
    real = ["hardware=cpu", "hardware.num_workers=3", "+hardware.stragglers={1:4.0}", "hardware.timeout_s=9"]
    twin = twin_of(*given, *real, "baseline=a1b2c3", "tracking.id=mine")
    assert twin == [*given, "hardware=sim_here", "hardware.num_workers=3", "+hardware.stragglers={1:4.0}"]
    assert build_setup(composed(twin, as_hydra=True)).hardware.stragglers == {1: 4.0}


def test_the_twin_of_namespaces_has_their_links():
    twin = twin_of("algorithm=gossip", "hardware=netns4", "hardware.network.latency_s=1e-5")
    assert build_setup(composed(twin, as_hydra=True)).hardware.network.latency_s == 1e-5


def test_settings_that_the_simulator_lacks_are_named():
    assert summarize_twin(unchecked("hardware.intra_op_threads=2"))["run/twin_ignores"] == "hardware.intra_op_threads"


@pytest.mark.parametrize("hardware", ["sim_cpu", "gpus"])
def test_runs_that_are_not_on_cores_have_no_twin(hardware):
    assert summarize_twin(unchecked("algorithm=ddp", f"hardware={hardware}")) == {}
