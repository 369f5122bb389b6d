"""An installed library is not the user's code, wherever it is installed."""

import os
import subprocess
import sys

import pytest
from commands import ROOT

FILES = {
    "libs/big/__init__.py": "",
    "libs/single.py": "",
    "libs/big-1.0.dist-info/RECORD": "../../bin/big,,\nbig/__init__.py,,\nsingle.py,,\n__pycache__/single.pyc,,\n",
    "libs/bigger.py": "",  # the user's, in the same folder
    "editable/ours/__init__.py": "",
    "editable/ours.egg-info/top_level.txt": "ours\n",
    "module/lib/site-packages/loaded.py": "",
}
CODE = """
import big, single, bigger, ours, loaded
from harness.data_files import reads
from harness.records.dependencies import installed_packages, users_sources
reads.watch("ours")
print(*sorted(path.removeprefix(sys.argv[1]) for path in users_sources()))
print(any(each.startswith("big-1.0") for each in installed_packages()))
"""


@pytest.mark.parametrize("way", ["PYTHONPATH", ".pth"])
def test_a_manifest_lists_only_the_users_files_and_baselines_depend_on_the_libraries_versions(way, tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    folders = [str(tmp_path / name) for name in ("libs", "editable", "module/lib/site-packages")]
    (tmp_path / "more.pth").write_text("\n".join(folders) if way == ".pth" else "")
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(folders if way == "PYTHONPATH" else [])}
    command = [sys.executable, "-c", f"import site, sys; site.addsitedir(sys.argv[1]){CODE}", f"{tmp_path}/"]
    printed = subprocess.check_output(command, cwd=ROOT, env=environment, text=True)
    assert printed.splitlines() == ["editable/ours/__init__.py libs/bigger.py", "True"]
