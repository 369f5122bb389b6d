"""The files and modules of a user's study take effect, or the user is told why not."""

import sys

import pytest
from commands import command, python
from hydra.core.config_store import ConfigStore
from omegaconf import OmegaConf
from omegaconf.errors import OmegaConfBaseException

from harness.errors import UserError
from harness.settings.composing import composed
from harness.settings.ignored import describe_ignored_settings
from harness.settings.invocation import Invocation, restored
from harness.settings.mistakes import sentence

GLOBAL = "# @package _global_\n"
DISPATCH = "from harness.commands.dispatch import main\nmain()"
REGISTERING = """
from dataclasses import dataclass
from hydra.core.config_store import ConfigStore
from omegaconf import OmegaConf

@dataclass
class Tripled:
    seed: int = "${triple:4}"

OmegaConf.register_new_resolver("triple", lambda number: 3 * number)
ConfigStore.instance().store("tripled", Tripled, group="experiment", package="_global_")
"""


@pytest.fixture
def compose(tmp_path, monkeypatch):
    """A function that writes files into a study, and composes a run with it."""

    def write_and_compose(files, *overrides):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_bytes(text.encode())
        return composed(overrides, tmp_path, as_hydra=True)

    monkeypatch.setattr(sys, "path", [*sys.path])
    with restored():
        yield write_and_compose
    OmegaConf.clear_resolver("triple")
    ConfigStore.instance().repo.pop("experiment", None)
    sys.modules.pop("registering", None)


def describe(refuses=True):
    return describe_ignored_settings(Invocation.current(), refuses)


@pytest.mark.parametrize("before", ["\ufeff", "---\n", "--- ", "# Ours.\n", "# A licence.\n" * 50, "baseline: none\n"])
def test_the_package_of_an_experiment_holds_wherever_it_stands(compose, before):
    text = f"{before}{GLOBAL}seed: 7\n".replace("\n", "\r\n")
    assert compose({"experiment/mine.yaml": text}, "experiment=mine").seed == 7
    assert describe() == []


def test_an_experiment_without_a_package_is_refused_unless_a_setting_refers_to_it(compose):
    files = {"experiment/mine.yaml": "seed: 7"}
    compose(files, "experiment=mine")
    with pytest.raises(UserError, match=r"experiment/mine.yaml has no effect: .*# @package _global_"):
        describe()
    assert len(describe(refuses=False)) == 1
    assert compose(files, "experiment=mine", "seed=${experiment.seed}").seed == 7
    assert describe() == []


def test_a_misspelt_section_of_a_preset_is_refused_and_a_value_for_another_option_is_not(compose):
    compose({"experiment/mine.yaml": GLOBAL + "algoritm: {learning_rate: 0.5}"}, "experiment=mine")
    with pytest.raises(UserError, match=r"mine.yaml sets algoritm.*did you mean algorithm"):
        describe()
    files = {
        "experiment/mine.yaml": GLOBAL + "steps: 4",
        "experiment/by_algorithm/mine_diloco.yaml": "period: ${steps}",
    }
    compose(files, "experiment=mine", "algorithm=ddp")
    assert describe() == []


@pytest.mark.parametrize("line", ["default: [_self_]", "problem.hidden_sizes: [16]", "hidden_sizes: [16]"])
def test_a_misplaced_list_is_refused(compose, line):
    compose({"experiment/mine.yaml": GLOBAL + line}, "experiment=mine")
    with pytest.raises(UserError, match="nothing reads"):
        describe()


def test_an_anchor_may_be_named_like_the_section_that_uses_it(compose):
    compose({"experiment/mine.yaml": GLOBAL + "_budget: &short {epochs: 2}\nbudget: *short"}, "experiment=mine")
    assert describe() == []


def test_a_device_file_may_have_a_value_that_its_machine_replaces(compose):
    memory = "defaults: [cascade_lake, _self_]\nmemory_policy: interleave"
    compose({"hardware/memory/mine.yaml": memory}, "hardware=sim_cpu", "hardware/memory=mine")
    [note] = describe()
    assert "memory_policy" in note


def test_a_preset_may_have_anchors_and_a_description(compose):
    anchors = "rate: &rate 0.05\ncommon:\n  size: &size 8\nalgorithm: {learning_rate: *rate, batch_size: *size}\n"
    compose({"experiment/mine.yaml": GLOBAL + anchors + "description: my first try"}, "experiment=mine")
    [note] = describe()
    assert "sets description" in note
    compose({"experiment/mine.yaml": GLOBAL + "tags: [thesis, draft]"}, "experiment=mine")
    assert len(describe()) == 1
    compose({"experiment/mine.yaml": GLOBAL + "algoritm:\n  learning_rate: &rate 0.5"}, "experiment=mine")
    with pytest.raises(UserError, match="did you mean algorithm"):
        describe()


def test_settings_that_reach_nothing_refuse_a_new_run_and_give_a_resumed_one_notes(compose):
    files = {
        "experiment/mine.yaml": GLOBAL + "budgt: {epochs: 2}\nbudget.steps: 3\nwidth: 4\nseed: ${width}",
        "experiment/by_algorithm/mine_early.yml": "learning_rate: 0.5",
        "algorithm/early.yaml": "defaults: [_self_, ddp]\nbatch_size: 7",
        "data/wide.yaml": GLOBAL + "baseline: none",
    }
    compose(files, "experiment=mine", "algorithm=early", "data=wide")
    with pytest.raises(UserError, match=r"mine_early\.yml"):
        describe()
    misnamed, early, wide, dotted, misspelt = describe(refuses=False)
    assert "mine_early.yml" in misnamed and "mine_early.yaml" in misnamed
    assert "early.yaml sets algorithm.batch_size" in early and "`_self_` last" in early
    assert "wide.yaml sets baseline" in wide and "experiment/" in wide
    assert "mine.yaml sets budget.steps" in dotted and "`budget:`" in dotted
    assert "mine.yaml sets budgt" in misspelt and "did you mean budget" in misspelt


@pytest.mark.parametrize("override", ["seed=${triple:4}", "experiment=tripled", "experiment=derived"])
def test_a_module_registers_resolvers_and_structured_configs_and_no_script_runs(compose, override):
    files = {"registering.py": REGISTERING, "a_script.py": "raise SystemExit('tripled, triple')"}
    assert compose(files | {"experiment/derived.yaml": GLOBAL + "defaults: [tripled]"}, override).seed == 12
    assert describe() == []


def test_an_unknown_resolver_and_a_failing_module_are_explained(compose):
    with pytest.raises(OmegaConfBaseException) as raised:
        _ = compose({}, "seed=${triple:4}").seed
    assert 'register_new_resolver("triple"' in sentence(raised.value) and "--config-dir" in sentence(raised.value)
    with pytest.raises(UserError, match=r"registering.py may register triple.*ZeroDivisionError"):
        compose({"registering.py": "1 / 0" + REGISTERING}, "seed=${triple:4}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("twinclock tu", "tune"),
        ("twinclock run algorithm=hog", "algorithm=hogwild"),
        ("twinclock run --config-dir study problem=own", "problem=own_points"),
        ("twinclock run algorithm=ddp algorithm.batch_s", "algorithm.batch_size="),
        ("twinclock run --config-dir", ""),
    ],
    ids=["command", "option", "own", "setting", "unfinished"],
)
def test_the_command_is_completed(tmp_path, line, words):
    (tmp_path / "study/problem").mkdir(parents=True)
    (tmp_path / "study/problem/own_points.yaml").write_text("defaults: [custom]")
    script = tmp_path / "twinclock"
    script.write_text("import harness.terminal.commands as typed\ntyped.IS_TWINCLOCK = True\n" + DISPATCH)
    done = python(script, "-sc", "query=bash", cwd=tmp_path, COMP_LINE=line)
    assert (done.stdout.strip(), done.stderr) == (words, "")


@pytest.mark.slow
def test_a_setting_that_one_swept_algorithm_lacks_is_refused_with_the_place_where_it_works(tmp_path):
    experiments = tmp_path / "study/experiment"
    (experiments / "by_algorithm").mkdir(parents=True)
    (experiments / "mine.yaml").write_text(GLOBAL + "defaults: [smallest]\nalgorithm: {period: 2}")
    words = ["-m", "--config-dir", "study", "experiment=mine", "algorithm=all_reduce,local_sgd", "baseline=none"]
    words += ["hardware=sim_ethernet", "hardware.num_workers=2", "problem.samples=200", "hydra.sweeper.n_jobs=1"]
    refused = command(*words, cwd=tmp_path)
    assert refused.returncode == 1
    advice = "period from study/experiment/mine.yaml to the top level of experiment/by_algorithm/mine_ALGORITHM.yaml"
    assert advice in " ".join(refused.stdout.split())
    (experiments / "mine.yaml").write_text(GLOBAL + "defaults: [smallest]")
    (experiments / "by_algorithm/mine_local_sgd.yaml").write_text("period: 2")
    done = command(*words, cwd=tmp_path)
    assert done.returncode == 0 and "local_sgd(period=2)" in done.stdout
    assert "by_algorithm" not in command(*words, "algorithm.perod=2", cwd=tmp_path).stderr
