"""The names and YAML files of earlier versions still work. If one is missing, add a row to harness/deprecated/moved.py.

`old_versions/names.txt` lists each module with its names and signatures. `conf_*.json` hold the YAML files that each
version added or changed. `interrupted_run` has a checkpoint.
"""

import gzip
import json
import pickle
import runpy
import shutil
import subprocess
import sys
from functools import reduce
from importlib import import_module
from importlib.util import find_spec
from inspect import signature
from pathlib import Path

import composed
import pytest
import torch
from commands import CALIBRATION, ROOT, command, python
from hydra import compose, initialize_config_dir
from released import accepts_calls_of, list_faults, parse_parameters

from harness.deprecated.moved import MOVED
from harness.deprecated.old_names import OldNameFinder
from harness.errors import UserError
from harness.runner.identity import describe_run
from harness.settings.build import build

OLD = Path(__file__).with_name("old_versions")
pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated, use :DeprecationWarning")


def look_up(path):
    module, _, name = path.partition(":")
    return reduce(getattr, name.split("."), import_module(module))


def test_every_public_name_of_earlier_versions_imports():
    """It also takes every call that it took then."""
    faults = list_faults()
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize(
    ("old", "new", "fits"),
    [
        ("(a, b=)", "(a, b=, c=, *, d=)", True),
        ("(a, *, b)", "(a, b)", True),
        ("(a, /)", "(b)", True),
        ("(a, b)", "(b, a)", False),
        ("(a, b=)", "(a, c=, b=)", False),
        ("(a, b=)", "(a, b)", False),
        ("(a, b=)", "(a)", False),
        ("(a, b)", "(a, *, b)", False),
        ("(a)", "(a, /)", False),
        ("(a)", "(a, *, b)", False),
        ("(*more)", "(a=, *more)", False),
        ("(**options)", "(a=)", False),
    ],
)
def test_the_check_of_signatures_allows_only_additions(old, new, fits):
    assert accepts_calls_of(parse_parameters(new), parse_parameters(old)) == fits


def test_every_old_name_in_the_table_leads_to_an_existing_one():
    for old, new in MOVED.items():
        if ":" not in old:
            assert find_spec(old).origin == find_spec(new).origin
            path = ROOT / old.replace(".", "/")
            assert not (path.with_suffix(".py").exists() or (path / "__init__.py").exists()), f"{old} hides a file"
        elif old.endswith(":*"):
            assert find_spec(new)
        elif old.endswith("()"):
            assert look_up(old.removesuffix("()")) and look_up(new)
        elif " " in new:
            with pytest.raises((ImportError, AttributeError), match="was removed: "):
                look_up(old)
        else:
            look_up(old)


TOY = """
from harness.deprecated.old_calls import only_if

class Sampler:
    def draw(self):
        return 7

def count(self):
    return 1

def repeat(text, times):
    return text * times

@only_if(lambda times: isinstance(times, int))
def old_repeat(times, text="-"):
    return ",".join([text] * times)
"""


@pytest.fixture
def toy(tmp_path, monkeypatch):
    """A package whose module moved twice, and whose class and method were renamed."""
    (tmp_path / "toy").mkdir()
    (tmp_path / "toy/new.py").write_text(TOY)
    table = {"toy.old": "toy.later", "toy.later": "toy.new"}
    table |= {"toy.old:Dealer": "toy.new:Sampler", "toy.new:Sampler.deal": "draw"}
    table |= {"toy.new:Sampler.count": "toy.new:count", "toy.new:repeat()": "toy.new:old_repeat"}
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [OldNameFinder(table, str(tmp_path), {"toy"}), *sys.meta_path])
    yield
    for name in ("toy", "toy.old", "toy.new"):
        sys.modules.pop(name, None)


def test_old_names_are_the_new_objects_and_warn_where_they_are_used(toy):
    with pytest.warns(DeprecationWarning) as caught:
        from toy import new, old

        assert old is new and old.Dealer is new.Sampler and new.Sampler().deal() == 7
    assert [str(each.message) for each in caught] == [
        "toy.old is deprecated, use toy.new",
        "toy.old.Dealer is deprecated, use toy.new.Sampler",
        "toy.new.Sampler.deal is deprecated, use draw",
    ]
    assert {each.filename for each in caught} == {__file__}
    assert new.__spec__.name == "toy.new" and not hasattr(new, "Nothing")


def test_old_arguments_reach_their_adapter_and_warn_where_they_are_used(toy):
    from toy.new import repeat

    with pytest.warns(DeprecationWarning, match=r"use repeat\(text, times\)") as caught:
        assert [repeat("a", 2), repeat(2, "a"), repeat(times=2)] == ["aa", "a,a", "-,-"]
    assert [each.filename for each in caught] == [__file__] * 2
    assert str(signature(repeat)) == "(text, times)" and signature(repeat).bind(2).arguments == {"times": 2}
    with pytest.raises(TypeError, match=r"^repeat\(\) missing 2"):
        repeat()


def test_overrides_of_a_renamed_method_are_called_under_its_new_name(toy):
    from toy.new import Sampler

    class Doubling:
        def deal(self):
            return 2 * super().deal()

    class Mixed(Doubling, Sampler):
        pass

    class Later(Mixed):
        def deal(self):
            return 1 + super().deal()

    class Newest(Later):
        def draw(self):
            return -super().draw()

    class Unchanged(Newest):
        pass

    assert [each().draw() for each in (Sampler, Mixed, Later, Newest, Unchanged)] == [7, 14, 15, -15, -15]


def test_an_override_that_nothing_calls_any_more_gets_a_warning(toy):
    from toy.new import Sampler

    with pytest.warns(UserWarning, match=r"Mine\.count overrides .* see toy\.new\.count") as caught:

        class Mine(Sampler):
            def count(self):
                return 1 + super().count()

    assert caught[0].filename == __file__ and Mine().count() == 2


def test_old_module_runs_as_a_script_and_old_pickles_load(toy):
    with pytest.warns(DeprecationWarning, match="use toy.new"):
        assert runpy.run_module("toy.old", run_name="__main__")["Sampler"].__module__ == "__main__"
    assert pickle.loads(b"ctoy.old\nDealer\n(tR.").draw() == 7


def test_modules_of_a_package_that_was_split_are_found_by_its_old_name():
    from hardware.simulated.pricing import gpu_meter, kernels, known_error
    from harness.models import traits, weights
    from harness.worker import Worker

    from hardware.simulated import compute, prediction
    from harness.commands import main

    found = (compute, gpu_meter, kernels, known_error, traits, weights)
    assert [module.__name__.split(".", 1)[1] for module in found] == [
        *("simulated.costs.compute", "simulated.costs.gpu_meter", "simulated.costs.gpu.kernels"),
        *("simulated.prediction.known_error", "inspection.traits", "state.weights"),
    ]
    assert Worker is look_up("harness.core.worker:Worker") and main is look_up("harness.commands.dispatch:main")
    assert prediction.Steps is look_up("hardware.simulated.prediction.steps:Steps")


@pytest.mark.parametrize(
    "name",
    [
        *(f"harness.{word}" for word in ("calibrate", "compare", "fidelity", "plan", "scripts")),
        "hardware.simulated.launch",
    ],
)
def test_commands_keep_their_short_module_names_without_a_warning(name):
    done = python("-m", name, "--help")
    assert (done.returncode, done.stderr) == (0, "") and "usage" in done.stdout


def test_a_new_process_knows_old_names_and_imports_nothing_for_them():
    code = "import sys, harness.folders; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert "harness.folders is deprecated, use harness.settings.folders" in done.stderr
    assert not {"torch", "algorithms", "harness.commands.run.hydra_main"} & set(done.stdout.split())


def test_deprecated_functions_without_a_successor_behave_as_before(tmp_path):
    (tmp_path / "a.gz").write_bytes(gzip.compress("é\nb".encode()))
    assert look_up("harness.datasets:read_text")(tmp_path / "a.gz") == "é\nb"
    assert look_up("harness.datasets:signs")(torch.tensor([2.0, 1.0]), "a").tolist() == [1, -1]
    with pytest.raises(UserError, match=r"hardware\.pin must be one of spread, fill"):
        look_up("hardware.base:check_pin_policy")("hardware.pin", "any")
    hogwild = composed.unchecked("algorithm=hogwild").algorithm
    assert hogwild.has_kernel and hogwild.visits_rows and hogwild.trains and not hogwild.deals_samples


def write_conf(folder, version):
    """Write the YAML files of a version, and return the names of those that it added or changed."""
    for each in range(1, version + 1):
        files = json.loads((OLD / f"conf_{each}.json").read_text())
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
    return [name.removesuffix(".yaml") for name in files]


def test_copy_of_the_first_conf_folder_runs_a_sweep(tmp_path):
    write_conf(tmp_path / "conf", 1)
    chosen = ["algorithm=all_reduce", "hardware=sim_cpu", "problem=digits_mlp", "budget.epochs=0.1", "baseline=none"]
    done = command("-m", f"--config-path={tmp_path}/conf", *chosen, "seed=0,1", "tracking=none", runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "harness.cli.ReportFailures is deprecated, use harness.commands.run.callbacks.Report" in done.stderr


@pytest.mark.slow(except_for=["2"])
@pytest.mark.parametrize("version", [1, 2, 3])
def test_copied_yaml_files_build(version, tmp_path, monkeypatch):
    monkeypatch.setenv("TWINCLOCK_CALIBRATION", CALIBRATION)  # it has 4 cores
    composed.config()  # error messages read Hydra's configuration
    failures = {}
    names = [name for name in write_conf(tmp_path, version) if name.startswith(GROUPS) and "/shared/" not in name]
    with initialize_config_dir(str(tmp_path), version_base="1.3"):
        for name in names:
            group, _, option = name.rpartition("/")
            top = group.partition("/")[0]
            try:
                config = compose("config", [*USED_BY.get(group, []), f"{group}={option}", *NEEDS.get(name, [])])
                build(config[top], top)
            except Exception as error:
                failures[name] = str(error)
    assert not failures, "\n".join(map(str, failures.items()))


def test_a_run_with_old_targets_resumes_and_pairs_with_new_runs(tmp_path):
    """Commit b369b6d2 wrote the run, and ended at this loss without the fault."""
    run = shutil.copytree(OLD / "interrupted_run", tmp_path / "run")
    manifest = json.loads((run / "manifest.json").read_text())
    assert describe_run(composed.unchecked(*manifest["arguments"]), {}, None).pair_id == manifest["pair_id"]
    done = command(f"resume={run}", "faults.times_s=[]", cwd=tmp_path)
    assert done.returncode == 0 and "resuming from epoch 0.401" in done.stdout, done.stderr
    assert "_target_" not in done.stdout
    assert json.loads((run / "manifest.json").read_text())["versions"]["twinclock"] == "0.3.0"
    loss = json.loads((run / "summary.json").read_text())["train/loss"]
    assert loss == pytest.approx(2.1817299869411033, rel=1e-9)  # float64, which other processors round differently


GROUPS = ("algorithm/", "hardware/", "problem/", "data/", "tracking/")
NEEDS = {  # settings without a default
    "problem/custom": [
        "problem.model=torch.nn.Identity",
        "problem.dataset=builtins.list",
        "problem.loss=torch.nn.MSELoss",
    ],
    "problem/huggingface": ["problem.path=README.md"],
    "problem/table": ["problem.path=table.csv", "problem.label=label"],
}
USED_BY = {
    "algorithm/optimizer": ["algorithm=all_reduce"],
    "algorithm/schedule": ["algorithm=all_reduce"],
    "algorithm/compression": ["algorithm=all_reduce"],
    "algorithm/pipeline_schedule": ["algorithm=pipeline"],
    "algorithm/mixing": ["algorithm=stochastic_gradient_push"],
    "algorithm/partition": ["algorithm=federated"],
    "algorithm/devices": ["algorithm=federated"],
    "algorithm/availability": ["algorithm=federated"],
    "hardware/compute": ["hardware=sim_ethernet"],
    "hardware/memory": ["hardware=sim_numa2"],
    "hardware/network": ["hardware=netns4"],
    "hardware/protocol": ["hardware=sim_ethernet"],
}
