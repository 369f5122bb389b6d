"""Twinclock as a package: installed into an environment of its own, and used where there is nothing of the project."""

import os
import re
import shutil
import site
import subprocess
import sys
import tomllib
import venv
import zipfile
from types import SimpleNamespace

import pytest
from commands import ROOT
from extras import needs
from packaging.requirements import Requirement

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[4]", "budget.epochs=0.2", "tracking=files", "baseline=none"]
OWN = """from dataclasses import dataclass

from algorithms.sgd import SGD


@dataclass(frozen=True)
class Mine(SGD):
    pass
"""
NOT_SOURCE = shutil.ignore_patterns(".*", "__pycache__", "tests", "runs", "build")
PYRIGHT = pytest.mark.skipif(shutil.which("pyright") is None, reason="needs pyright, from `npm install -g pyright`")
CHECKERS = [pytest.param("mypy", marks=needs("mypy")), pytest.param("pyright", marks=[PYRIGHT, pytest.mark.slow])]
LAST_FOR_NUMPY_1 = {"pandas": "2.2.1", "pyarrow": "15.0.2", "scikit-learn": "1.4.1.post1", "scipy": "1.12.0"}
PIP = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet"]


@pytest.fixture(scope="module", params=["files", pytest.param("git", marks=pytest.mark.slow)])
def twinclock(request, tmp_path_factory):
    """Return what runs the installed command in a folder; `packages` is where it is installed."""
    folder = tmp_path_factory.mktemp("installed")
    source = f"git+file://{ROOT}"
    if request.param == "files":
        source = folder / "source"
        shutil.copytree(ROOT, source, ignore=NOT_SOURCE)
    subprocess.run([*PIP, "wheel", "--no-deps", "--no-build-isolation", "-w", folder, source], check=True)
    venv.create(environment := folder / "environment")
    (packages,) = environment.glob("lib/python*/site-packages")
    subprocess.run([*PIP, "--python", environment, "install", "--no-deps", *folder.glob("*.whl")], check=True)
    (packages / "others.pth").write_text("\n".join(site.getsitepackages()))  # torch and all else that Twinclock needs

    def run(*arguments, cwd, **extra):
        clean = {key: value for key, value in os.environ.items() if not key.startswith(("PYTHON", "WANDB"))}
        command = [environment / "bin/twinclock", *arguments]
        return subprocess.run(command, cwd=cwd, env=clean | extra, capture_output=True, text=True, check=False)

    return SimpleNamespace(run=run, packages=packages, wheel=next(folder.glob("*.whl")), bin=environment / "bin")


def test_the_top_level_of_the_wheel_has_only_our_own_names(twinclock):
    with zipfile.ZipFile(twinclock.wheel) as wheel:
        names = wheel.namelist()
    assert {name for name in names if "twinclock" not in name.partition("/")[0]} == {
        "hydra_plugins/twinclock_sweeper.py"
    }
    assert "twinclock_source/hardware/launcher/simulated/cuda/native/call.h" in names


def test_the_start_of_python_imports_nothing_for_twinclock_and_its_packages_import(twinclock, tmp_path):
    def imported(code):
        command = [twinclock.bin / "python", "-I", "-c", f"import sys; {code}; print(*sys.modules)"]
        return set(subprocess.check_output(command, cwd=tmp_path, text=True).split())

    assert not {name for name in imported("pass") if name.startswith(("twinclock", "importlib", "pathlib"))}
    assert "harness.settings.folders" in imported("import harness.settings.folders, conf, experiments.sweeping")


@pytest.mark.slow
def test_the_first_command_runs_next_to_user_folders_named_like_our_packages(twinclock, tmp_path):
    for name in ("algorithms/__init__", "algorithms/base", "algorithms/hogwild", "experiments/first", "run"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a module of the user')")
    small = ["problem=logistic_regression", "budget.epochs=0.1", "baseline=none", "tracking=files"]
    done = twinclock.run("run", "--config-dir", ".", "algorithm=hogwild", "hardware=numa2", *small, cwd=tmp_path)
    assert done.returncode == 0 and "real-hogwild-numa2" in done.stdout, done.stderr


@pytest.mark.slow
def test_the_package_works_from_a_folder_whose_pth_file_is_not_read(twinclock, tmp_path):
    subprocess.run([*PIP, "install", "--no-deps", "--target", tmp_path / "target", twinclock.wheel], check=True)
    settings = ["algorithm=ddp", "hardware=cpu", "hardware.num_workers=2", *SMALL]
    code = f"import twinclock; twinclock.run(*{settings}); import harness; print(harness.__file__)"
    path = os.pathsep.join([str(tmp_path / "target"), *site.getsitepackages()])
    venv.create(tmp_path / "bare")
    command, environment = [tmp_path / "bare/bin/python", "-c", code], os.environ | {"PYTHONPATH": path}
    assert f"{tmp_path}/target/" in subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)


@pytest.mark.slow
def test_the_installed_command_works_next_to_modules_of_the_same_names(twinclock, tmp_path):
    for name in ("run", "hardware", "algorithms"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a module of the user')")
    for arguments in (
        ["run", "-m", "algorithm=local_sgd", "hardware=cpu,sim_ethernet", "hardware.num_workers=2", *SMALL],
        ["compare", "runs", "--json", "table.json"],
    ):
        done = twinclock.run(*arguments, cwd=tmp_path, PYTHONPATH=str(tmp_path))
        assert done.returncode == 0, done.stdout + done.stderr
    assert "local_sgd" in (tmp_path / "table.json").read_text()


@pytest.mark.slow
def test_the_installed_command_finds_a_users_algorithm(twinclock, tmp_path):
    (tmp_path / "study/algorithm").mkdir(parents=True)
    own = (ROOT / "conf/algorithm/sgd.yaml").read_text().replace("algorithms.sgd.SGD", "mine.Mine")
    (tmp_path / "study/algorithm/mine.yaml").write_text(own)
    (tmp_path / "study/mine.py").write_text(OWN)
    native = ["problem=least_squares", "problem.samples=100", "problem.features=5", "budget.epochs=1", "tracking=files"]
    arguments = ["run", "--config-dir", "study", "algorithm=mine", "hardware=cpu", "baseline=none", *native]
    done = twinclock.run(*arguments, cwd=tmp_path)
    assert done.returncode == 0 and "real-mine-cpu" in done.stdout, done.stderr


def test_help_and_mistakes_name_the_command_that_was_typed(twinclock, tmp_path):
    words = twinclock.run(cwd=tmp_path).stdout
    assert "twinclock compare" in words
    assert "  twinclock run algorithm=hogwild" in twinclock.run("run", "--help", cwd=tmp_path).stdout
    for typed, meant in {"algorithm=sgd": "run algorithm=sgd", "compair": "compare"}.items():
        done = twinclock.run(typed, cwd=tmp_path)
        assert done.returncode == 1 and f"`twinclock {meant}`" in done.stderr


@pytest.mark.slow
def test_with_tracking_none_a_run_writes_no_files(twinclock, tmp_path):
    """Neither into the current folder, nor into the package, nor at home, even where it may."""
    before = sorted(twinclock.packages.rglob("*"))
    places = {name: str(tmp_path / name) for name in ("HOME", "TMPDIR", "NUMBA_CACHE_DIR", "here")}
    for place in places.values():
        os.mkdir(place)
    arguments = ["run", "algorithm=all_reduce", "hardware=sim_ethernet", *SMALL, "tracking=none"]
    done = twinclock.run(*arguments, cwd=places.pop("here"), PYTHONDONTWRITEBYTECODE="1", **places)
    assert done.returncode == 0, done.stderr
    assert sorted(twinclock.packages.rglob("*")) == before
    assert {path.relative_to(tmp_path).parts[0] for path in tmp_path.glob("*/*")} <= {"NUMBA_CACHE_DIR"}


USERS_CODE = """import twinclock
from twinclock import Algorithm

reveal_type(Algorithm.train)
reveal_type(twinclock.run().summary)
twinclock.Algoritm
"""
MYPY = """[mypy]
[mypy-torch.*,numpy.*,numba.*,pandas.*,plotly.*,rich.*,hydra.*,omegaconf.*]
follow_imports = skip
follow_imports_for_stubs = True
"""  # skipping large libraries only saves time


@pytest.fixture(scope="module")
def editable(tmp_path_factory):
    """Return the Python of an environment with `pip install -e`."""
    folder = tmp_path_factory.mktemp("editable")
    shutil.copytree(ROOT, folder / "clone", ignore=NOT_SOURCE)
    venv.create(environment := folder / "environment")
    (packages,) = environment.glob("lib/python*/site-packages")
    install = ["install", "--no-deps", "--no-build-isolation", "-e", folder / "clone"]
    others = os.environ | {"PYTHONPATH": os.pathsep.join(site.getsitepackages())}  # setuptools
    subprocess.run([*PIP, "--python", environment, *install, "--ignore-installed"], env=others, check=True)
    (packages / "others.pth").write_text("\n".join(site.getsitepackages()))
    return environment / "bin/python"


def assert_types_are_known(python, checker, folder):
    (folder / "algorithms").mkdir()
    files = {"mine.py": USERS_CODE, "mypy.ini": MYPY, "algorithms/__init__.py": "", "algorithms/base.py": ""}
    for name, text in files.items():
        (folder / name).write_text(text)
    mypy = [python, "-m", "mypy", "--cache-dir", os.devnull]  # its other options would invalidate the cache of CI
    command = mypy if checker == "mypy" else ["pyright", "--pythonpath", python]
    done = subprocess.run([*command, "mine.py"], cwd=folder, capture_output=True, text=True, check=False)
    method, summary, mistake = (line for line in done.stdout.splitlines() if re.search(r"mine\.py:\d", line))
    assert "Worker" in method and "dict[str" in summary and "Algoritm" in mistake


@pytest.mark.parametrize("checker", CHECKERS)
def test_type_checkers_know_the_public_names_of_the_wheel(twinclock, checker, tmp_path):
    assert_types_are_known(twinclock.bin / "python", checker, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("checker", CHECKERS)
def test_type_checkers_know_the_public_names_of_an_editable_installation(editable, checker, tmp_path):
    assert_types_are_known(editable, checker, tmp_path)


@pytest.mark.slow
def test_an_editable_installation_imports_the_clone_and_has_the_stubs_of_the_wheel(editable, twinclock, tmp_path):
    code = "import twinclock; print(twinclock.__file__, twinclock.UserError.__module__)"
    file, module = subprocess.check_output([editable, "-I", "-c", code], cwd=tmp_path, text=True).split()
    assert file.endswith("/clone/twinclock.py") and module == "harness.errors"
    (packages,) = editable.parents[1].glob("lib/python*/site-packages")
    stubs = [
        {path.relative_to(folder): path.read_text() for path in folder.glob("twinclock-stubs/**/*.pyi")}
        for folder in (packages, twinclock.packages)
    ]
    assert stubs[0] and stubs[0] == stubs[1]


@pytest.mark.slow
def test_a_python_that_started_before_the_editable_installation_imports_it(editable, tmp_path):
    (packages,) = editable.parents[1].glob("lib/python*/site-packages")
    code = f"import sys; sys.path.append({str(packages)!r}); import twinclock; print(twinclock.UserError.__module__)"
    without_pth_files = [editable, "-I", "-S", "-c", code]
    assert subprocess.check_output(without_pth_files, cwd=tmp_path, text=True).strip() == "harness.errors"


@pytest.mark.parametrize(("name", "version"), LAST_FOR_NUMPY_1.items())
def test_the_requirements_exclude_releases_that_cannot_be_imported_beside_numpy_2(name, version):
    lines = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    allowed = {requirement.name: requirement.specifier for requirement in map(Requirement, lines)}
    assert version not in allowed[name]
