"""Which Python `make` puts into .venv. Stand-ins report a version, and note where they create an environment."""

import os
import shutil
import subprocess
import sys

import pytest
from commands import ROOT

STAND_IN = """#!{python} -S
import os, shutil, sys
sys.version_info, sys.base_prefix = {version}, os.path.realpath(__file__)
if "venv" in sys.argv:
    shutil.rmtree(".venv", ignore_errors=True)
    os.makedirs(".venv/bin")
    os.symlink(os.path.realpath(__file__), ".venv/bin/python")
elif sys.argv[1] == "-c":
    exec(sys.argv[2])
elif sys.argv[1:3] == ["-m", "pip"] and "--python" in sys.argv:
    print("pip has installed", sys.argv[-1])
if set(sys.argv) & set(os.environ.get("MISSING_MODULES", "").split()):
    sys.exit("No module of that name")
if "venv" in sys.argv and "--without-pip" not in sys.argv and "ensurepip" in os.environ.get("MISSING_MODULES", ""):
    sys.exit("venv needs ensurepip")
"""


@pytest.fixture
def make(tmp_path):
    """Return a function that makes the target .venv/run, for which the stand-ins install nothing."""
    for name in ("Makefile", "constraints.txt", "pyproject.toml", "setup.py", "twinclock.py"):
        shutil.copy(ROOT / name, tmp_path)
    shutil.copytree(ROOT / "hydra_plugins", tmp_path / "hydra_plugins")
    for name, minor in {"python3": 15, "python3.14": 14, "python3.15": 15, "python3.16": 16}.items():
        (tmp_path / name).write_text(STAND_IN.format(python=sys.executable, version=(3, minor, 1)))
        (tmp_path / name).chmod(0o755)

    def run(*words):
        environment = {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"}
        command = ["make", ".venv/run", *words]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    return run


def find_python(folder):
    return (folder / ".venv/bin/python").resolve().name


@pytest.mark.parametrize("python", ["python3.14", "python3.16"])
def test_another_version_of_python_is_refused_before_anything_is_created_or_deleted(make, python, tmp_path):
    done = make(f"PYTHON={python}")
    assert done.returncode != 0 and f"PYTHON={python}" in done.stderr and "need 3.15" in done.stderr
    assert not (tmp_path / ".venv").exists()
    make()
    assert make(f"PYTHON={python}").returncode != 0 and (tmp_path / ".venv/run").exists()


def test_another_python_gets_a_new_environment_which_later_commands_keep(make, tmp_path):
    assert "pip" in make().stdout and find_python(tmp_path) == "python3"
    installed = make("PYTHON=python3.15").stdout
    assert "install_torch" in installed and "pip" in installed and find_python(tmp_path) == "python3.15"
    for words in (["PYTHON=python3.15"], []):
        assert "up to date" in make(*words).stdout and find_python(tmp_path) == "python3.15"


def test_an_environment_of_another_version_of_python_is_replaced(make, tmp_path):
    subprocess.run([tmp_path / "python3.14", "-m", "venv"], cwd=tmp_path, check=True)
    assert make().returncode == 0 and find_python(tmp_path) == "python3"


@pytest.mark.parametrize("missing", ["", "ensurepip"])
def test_only_a_python_without_ensurepip_installs_pip_with_its_own(make, missing):
    done = make(f"MISSING_MODULES={missing}")  # make passes the variables of its command line on
    assert done.returncode == 0 and ("pip has installed pip" in done.stdout) == bool(missing)


def test_a_python_with_neither_ensurepip_nor_pip_is_told_what_to_install(make, tmp_path):
    done = make("MISSING_MODULES=ensurepip pip")
    assert done.returncode != 0 and "PYTHON=python3" in done.stderr and "python3-venv" in done.stderr
    assert not (tmp_path / ".venv").exists()


def test_a_lint_error_ends_ci_before_any_other_step(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / "Makefile").write_text("lint:\n\ttouch linted; false\n.DEFAULT:\n\ttouch went_on\n")
    done = subprocess.run(["bash", tmp_path / ".ci/run"], capture_output=True, check=False)
    assert done.returncode != 0
    assert (tmp_path / "linted").exists()
    assert not (tmp_path / "went_on").exists()
