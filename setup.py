"""Builds wheels whose top level hides none of a user's modules. pyproject.toml has all other settings.

`twinclock_imports` explains how the packages are found.
"""

import runpy
import shutil
from itertools import chain
from pathlib import Path

from setuptools import setup
from setuptools.command.bdist_wheel import bdist_wheel
from setuptools.command.build_py import build_py

HERE = Path(__file__).parent.absolute()
FOLDERS = ("algorithms", "conf", "experiments", "hardware", "harness")
SUFFIXES = (".py", ".yaml", ".cpp", ".h")  # the C++ files are compiled where they are first needed
AT_START = "import sys, twinclock_imports; del sys.modules['twinclock_imports']"  # the import installs a module finder
EDITABLE_MODULE = '''"""Loads `twinclock` from the clone. Without this file, Pyright finds no source for the stubs."""

import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec

spec = PathFinder.find_spec(__name__, [{home!a}])
if spec is None:
    raise ModuleNotFoundError("the clone of Twinclock has moved: run `pip install -e .` in it", name=__name__)
# A notebook that has just run `%pip install -e` has not read twinclock.pth, since Python does that only at its start.
sys.path.insert(0, {home!a})
try:
    import twinclock_imports
finally:
    del sys.path[0]
sys.modules[__name__] = module_from_spec(spec)
spec.loader.exec_module(sys.modules[__name__])
'''


class Build(build_py):
    """Adds the folders `twinclock_source` and `twinclock-stubs` and the file `twinclock.pth` to a wheel."""

    refers_to_clone = False  # True for `pip install -e`, whose wheel points to the sources in this folder

    def run(self) -> None:
        """Copy the files."""
        built = Path(self.build_lib)
        line = AT_START  # the code of `twinclock.pth`, which Python runs at its start if `condition` holds
        condition = "'twinclock_imports' not in repr(sys.meta_path)"  # a virtual environment executes .pth files twice
        shutil.rmtree(built, ignore_errors=True)  # it may have files of an earlier version
        if self.refers_to_clone:
            shutil.copytree("hydra_plugins", built / "hydra_plugins", ignore=shutil.ignore_patterns("__pycache__"))
            (built / "twinclock.py").write_text(EDITABLE_MODULE.format(home=str(HERE)))
            line = f"import sys; sys.path.insert(0, {str(HERE)!a}); {AT_START}; del sys.path[0]"
            condition += f" and os.path.isdir({str(HERE / 'twinclock_imports')!a})"
        else:
            super().run()
            for file in self._list_nested_sources():
                (built / "twinclock_source" / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, built / "twinclock_source" / file)
        runpy.run_path(str(HERE / "twinclock_imports/stubs.py"))["write_stubs"](HERE, built / "twinclock-stubs")
        (built / "twinclock.pth").write_text(f"import os, sys; {condition} and exec({line!r})\n")

    def get_source_files(self) -> list[str]:
        """Return the files of a source distribution."""
        return [*super().get_source_files(), *self._list_nested_sources()]

    def _list_nested_sources(self) -> list[str]:
        files = chain.from_iterable(Path(folder).rglob("*") for folder in FOLDERS)
        return ["run.py", *(str(file) for file in files if file.suffix in SUFFIXES)]


class EditableWheel(bdist_wheel):
    """The wheel of `pip install -e`. Setuptools' own would add a second finder, and delay every start of Python."""

    def run(self) -> None:
        """Build a wheel that refers to this clone."""
        Build.refers_to_clone = True
        super().run()


setup(cmdclass={"build_py": Build, "editable_wheel": EditableWheel})
