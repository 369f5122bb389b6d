"""Tells the files of libraries from the user's own code, wherever the libraries are installed.

Libraries also lie in folders that PYTHONPATH or a `.pth` file names, as after `pip install --target` or a cluster's
`module load`. The user's code may lie in the same folder, so there only the packages that an installer has recorded
count. The source of an editable installation is the user's code.
"""

import os
import re
import site
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from itertools import chain
from pathlib import Path

_SITE_NAMES = ("site-packages", "dist-packages")


def find_installed(folder: str) -> Iterator[str]:
    """Yield path prefixes that together cover all installed files in a folder of `sys.path`."""
    if os.path.basename(folder) in _SITE_NAMES:
        yield os.path.join(folder, "")
        return
    for record in Path(folder).glob("*.dist-info/RECORD"):
        with suppress(OSError):
            names = re.findall(r"^\w[^/,\n]*/?", record.read_text("utf-8", "replace"), re.M)  # top-level entries
            yield from (os.path.join(folder, name) for name in sorted(set(names) - {"__pycache__/"}))


def find_package(name: str) -> tuple[str, ...]:
    """Return the folders of a top-level package, each with a final slash, without importing it."""
    spec = find_spec(name)
    folders = (spec and spec.submodule_search_locations) or ()
    return tuple(os.path.join(folder, "") for folder in folders)


def shorten_path(path: str) -> str:
    """Return the path of an installed file from its package on, such as "torch/nn/functional.py"."""
    return min((path.removeprefix(os.path.join(folder, "")) for folder in FOLDERS), key=len)


_SEARCHED = (*site.getsitepackages(), site.getusersitepackages(), *sys.path)
_FOUND = {folder: tuple(find_installed(folder)) for folder in dict.fromkeys(map(os.path.abspath, _SEARCHED))}
FOLDERS = tuple(folder for folder, installed in _FOUND.items() if installed)  # the folders with installed packages
INSTALLED = tuple(chain.from_iterable(_FOUND.values()))  # the path prefixes of all installed files
STANDARD = os.path.join(sysconfig.get_path("stdlib"), "")
LIBRARIES = (*INSTALLED, STANDARD, "<")  # the path prefixes of all libraries; "<" matches code without a file
