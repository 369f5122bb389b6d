"""A user's project has packages that are named like Twinclock's."""

import json
import os
import subprocess
import sys

import pytest
from commands import ROOT, command, module

from twinclock_imports import PACKAGES

SMALL = ["algorithm=ddp", "hardware.num_workers=2", "budget.epochs=1", "budget.observations=1", "problem=mine"]
NETWORK = "from torch import nn\nclass Net(nn.Linear):\n    def __init__(self): super().__init__(4, 2)\n"
DATA = "import torch\ndef data(): return torch.utils.data.TensorDataset(torch.eye(4), torch.arange(4) % 2)\n"


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def script(folder, files, code):
    """Run code in a new Python, in which nothing but Twinclock's finder is installed, as by twinclock.pth."""
    write(folder, files)
    begin = f"import sys; sys.path.insert(0, {str(ROOT)!r}); import twinclock_imports; del sys.path[0]\n"
    clean = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
    done = subprocess.run([sys.executable, "-c", begin + code], cwd=folder, env=clean, capture_output=True, text=True)
    return done.stdout.split() if done.returncode == 0 else done.stderr.splitlines()[-1]


def trained(folder, files, model, *more):
    problem = f"defaults: [custom, _self_]\nmodel: {model}\ndataset: samples.data\nloss: torch.nn.CrossEntropyLoss\n"
    write(folder, {**files, "samples.py": DATA, "problem/mine.yaml": problem})
    usual = ["hardware=sim_ethernet", "baseline=none", "tracking=files", "problem.minibatch_learning_rate=0.1"]
    return command("--config-dir", folder, *usual, *SMALL, *more, runs_dir=folder / "runs")


@pytest.mark.parametrize("init", [False, True], ids=["namespace", "regular"])
def test_a_script_without_twinclock_gets_its_own_packages_and_nothing_else(tmp_path, init):
    names = (*PACKAGES, "conf")
    files = {f"{name}/{file}.py": "own = True" for name in names for file in ["base", *["__init__"] * init]}
    code = "".join(f"import {name}.base; print({name}.base.own)\n" for name in names)
    code += "from importlib.util import find_spec; print(find_spec('algorithms.sgd'), find_spec('harness.records'))"
    assert script(tmp_path, files, code) == ["True"] * len(names) + ["None", "None"]


def test_a_finder_that_is_installed_later_has_precedence(tmp_path):
    code = """from importlib.machinery import PathFinder
class Editable:
    find_spec = lambda name, *_: PathFinder.find_spec(name, ["elsewhere"])
sys.meta_path.append(Editable)
import algorithms; print(algorithms.own)"""
    assert script(tmp_path, {"elsewhere/algorithms.py": "own = True"}, code) == ["True"]


def test_our_packages_import_beside_a_folder_of_options(tmp_path):
    code = "from hardware.real.world.world import World; from harness.errors import UserError; print('imported')"
    assert script(tmp_path, {"hardware/lab.yaml": ""}, code) == ["imported"]


@pytest.mark.parametrize("first", ["twinclock.require", "import harness.mine"])
def test_a_users_package_and_ours_of_the_same_name_import_once_in_either_order(tmp_path, first):
    files = {
        "harness/__init__.py": "print('init'); from .mine import Mine",
        "harness/mine.py": "print('mine'); Mine = 1",
    }
    code = f"import twinclock; {first}; twinclock.require\nfrom harness import Mine, errors, mine\n"
    code += "import harness.rules; print(Mine, errors.require is twinclock.require, harness.__file__)"
    assert script(tmp_path, files, code) == ["init", "mine", "1", "True", str(tmp_path / "harness/__init__.py")]


def test_a_users_modules_and_folders_import_from_a_package_that_we_have_claimed(tmp_path):
    code = "import twinclock; twinclock.require; from harness.data import own; from harness.models.net import net"
    files = {"harness/data.py": "own = 1", "harness/models/net.py": "net = 2"}
    assert script(tmp_path, files, code + "; print(own, net)") == ["1", "2"]


def test_a_users_module_with_one_of_our_names_does_not_run_unless_imported(tmp_path):
    files = {f"{name}.py": "raise SystemExit('ran')" for name in ("hardware", "harness")}
    code = "import twinclock; twinclock.require; print([getattr(each, 'sin', 0) for each in sys.modules.values()] > [])"
    assert script(tmp_path, files, code) == ["True"]


@pytest.mark.parametrize("order", [1, -1], ids=["the user's first", "ours first"])
def test_a_module_in_both_the_users_package_and_ours_is_refused_in_a_script(tmp_path, order):
    code = "; ".join(["from harness.errors import Own", "twinclock.require"][::order])
    said = script(tmp_path, {"harness/errors.py": "class Own: pass"}, f"import twinclock; {code}")
    assert f"NameClash: {tmp_path}/harness/errors.py and a module of Twinclock" in said and "my_harness" in said


def test_a_public_name_is_never_taken_from_a_users_module_that_was_imported_first(tmp_path):
    """`lazy from algorithms.base import Algorithm` binds the name at once if such a module has been imported."""
    code = "import algorithms.base, twinclock; print(twinclock.require.__name__); twinclock.Algorithm"
    said = script(tmp_path, {"algorithms/base.py": "class Algorithm: pass"}, code)
    assert f"NameClash: {tmp_path}/algorithms/base.py and a module of Twinclock" in said
    assert script(tmp_path, {}, code.rpartition(";")[0]) == ["require"]  # the other packages' names still work


@pytest.mark.slow(except_for=["files4-algorithms.Net-cpu"])
@pytest.mark.parametrize(
    ("files", "model", "hardware"),
    [
        ({"experiments/net.py": NETWORK}, "experiments.net.Net", "sim_ethernet"),
        pytest.param({"conf/net.py": NETWORK}, "conf.net.Net", "sim_ethernet", marks=pytest.mark.slow),
        pytest.param({"algorithms.py": NETWORK}, "algorithms.Net", "sim_ethernet", marks=pytest.mark.slow),
        ({"algorithms/net.py": NETWORK, "algorithms/sgd.py": "1 / 0"}, "algorithms.net.Net", "sim_ethernet"),
        ({"algorithms/net.py": NETWORK, "algorithms/__init__.py": "from .net import *"}, "algorithms.Net", "cpu"),
    ],
)
def test_a_target_may_be_in_a_user_package_named_like_ours(tmp_path, files, model, hardware):
    done = trained(tmp_path, files, model, f"hardware={hardware}")
    assert done.returncode == 0, done.stderr


@pytest.mark.slow(except_for=["files2-algorithms.net.Net"])
@pytest.mark.parametrize(
    ("files", "model"),
    [
        ({"algorithms/base.py": NETWORK}, "algorithms.base.Net"),
        ({"algorithms/base.py": NETWORK, "net.py": "from algorithms.base import Net"}, "net.Net"),
        (
            {"algorithms/base.py": "Algorithm = 1", "algorithms/net.py": "from .base import Algorithm"},
            "algorithms.net.Net",
        ),
    ],
)
def test_a_target_that_needs_a_module_in_both_packages_is_refused(tmp_path, files, model):
    done = trained(tmp_path, files, model)
    (said,) = done.stderr.splitlines()
    assert done.returncode == 1 and f"rename base.py, or rename your folder {tmp_path}/algorithms/" in said


def test_a_baseline_runs_again_when_code_in_a_user_package_named_like_ours_changes(tmp_path):
    for text in (NETWORK, NETWORK + "    edited = True\n"):
        done = trained(tmp_path, {"algorithms/net.py": text}, "algorithms.net.Net", "baseline=auto")
    assert f"measured again, since {tmp_path}/algorithms/net.py may have changed" in done.stdout


def launched(folder, files, hardware):
    write(folder, files)
    return module(
        "harness.commands.launch", "--hardware", hardware, "--num-workers", "1", "tracking=none", folder / "train.py"
    )


@pytest.mark.slow(except_for=["sim_ethernet"])
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_a_launched_script_has_its_own_packages(tmp_path, hardware):
    names = ["algorithms.base", "algorithms.common", "experiments.benchmarks", "hardware.robot", "harness.mine"]
    files = {f"{name.replace('.', '/')}.py": "own = True" for name in names}
    files["train.py"] = f"import json, {', '.join(names)}; print(json.dumps([{', '.join(f'{n}.own' for n in names)}]))"
    done = launched(tmp_path, files, hardware)
    assert done.returncode == 0 and json.dumps([True] * len(names)) in done.stdout, done.stderr


def test_a_launched_script_may_not_hide_a_module_that_its_rank_needs(tmp_path):
    done = launched(tmp_path, {"hardware/base.py": "", "train.py": "import hardware.base"}, "sim_ethernet")
    assert done.returncode == 1 and f"or rename your folder {tmp_path}/hardware/" in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr
