"""The command of `make test`, on toy projects: it passes only if every test has passed."""

import re
import subprocess
import sys
import tomllib

import pytest
from commands import ROOT, python

LATER = "\ndef test_later():\n    assert 0\n"
RED = {
    "a worker exits with status 0": "def test_exit():\n    os._exit(0)\n",
    "a test ends the session": f"def test_exit():\n    pytest.exit('', 0)\n{LATER}",
    "a test passes only at its second attempt": "def test_again():\n    assert os.path.isdir('a') or os.mkdir('a')\n",
}
BESIDE = """
@pytest.mark.parametrize("alone", [False, pytest.param(True, marks=pytest.mark.alone)] * 3)
def test_beside(alone):
    os.makedirs(f"running/{__name__}")
    time.sleep(0.02)
    running = os.listdir("running")
    os.rmdir(f"running/{__name__}")
    assert not alone or running == [__name__]
"""


def make_test(folder, workers, *files, more=()):
    (options,) = re.findall(r"^PYTEST = .* -m pytest (.*)$", (ROOT / "Makefile").read_text(), re.M)
    for number, text in enumerate(files):
        (folder / f"test_{number}.py").write_text(f"import os, time, pytest\n{text}")
    command = [sys.executable, "-m", "pytest", "-pxdist.plugin", "-pstrict_run", *options.split(), f"-n{workers}"]
    command += more
    environment = {
        "PYTHONPATH": str(ROOT / "tests/support"),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "TMPDIR": str(folder),
    }
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.slow(except_for=["a worker exits with status 0"])
@pytest.mark.parametrize("case", RED)
def test_an_incomplete_run_fails(case, tmp_path):
    done = make_test(tmp_path, 1, RED[case])
    assert done.returncode != 0 and "1 worker [" in done.stdout, done.stdout + done.stderr


def test_a_test_without_a_result_is_named(tmp_path):
    done = make_test(tmp_path, 0, RED["a test ends the session"])
    assert done.returncode == 1 and "2 of the selected tests have no result" in done.stdout


def test_no_test_runs_beside_one_that_is_marked_alone(tmp_path):
    done = make_test(tmp_path, 2, BESIDE, BESIDE)
    assert done.returncode == 0 and "12 passed" in done.stdout, done.stdout


HANGS = """import threading
def wait_in_a_thread():
    threading.Event().wait()
def test_hangs():
    threading.Thread(target=wait_in_a_thread).start()
    threading.Event().wait()
"""


def test_a_test_that_hangs_fails_with_the_stacks_of_all_threads(tmp_path):
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]
    assert 0 < settings["faulthandler_timeout"] < 600
    sooner = ["-ofaulthandler_timeout=2", f"-ofaulthandler_exit_on_timeout={settings['faulthandler_exit_on_timeout']}"]
    done = make_test(tmp_path, 1, HANGS, more=sooner)
    assert done.returncode == 1 and "test_0.py::test_hangs" in done.stdout, done.stdout
    assert "in test_hangs" in done.stderr and "in wait_in_a_thread" in done.stderr


@pytest.mark.linux("the signal that prints stacks")
def test_a_command_that_hangs_fails_with_the_stacks_of_all_threads():
    with pytest.raises(AssertionError, match=r"(?s)line 3 in wait_in_a_thread.*line 6 in test_hangs"):
        python("-c", f"{HANGS}test_hangs()", timeout_s=3)
