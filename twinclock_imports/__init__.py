"""Makes Twinclock's packages importable without hiding a user's modules of the same names.

The packages have common names, such as `algorithms`, so an installation keeps them in a folder that is not on
`sys.path`. Python imports this module at every start (`twinclock.pth`), and asks its finder only for names that nothing
else has. It must import nothing that Python has not loaded yet.

    shared_names.py   lets a user's package and Twinclock's have the same name in one process
    users_modules.py  tells a user's modules from Twinclock's, and refuses a name that both need
    own_process.py    is the first import of the processes that Twinclock starts
    openmp_binding.py drops the variables with which importing torch would bind the process to one core
    stubs.py          writes the stubs in which type checkers and editors find the public names

The command, `import twinclock` and Twinclock's own processes add the finder themselves, since `pip install --target`
reads no `.pth` file. Pickles and `_target_`s name modules, so neither side's packages can be renamed at import. With a
prefix such as `twinclock.`, every module would have two names for good, and tools that read imports would find neither.
"""

import os
import sys

VERSION = "0.27.0"  # pyproject.toml reads it. An editable install's metadata keep the version that was installed
PACKAGES = ("algorithms", "experiments", "hardware", "harness")
HOME = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))  # site-packages, or a clone of the repository
_IN_WHEEL = os.path.join(HOME, "twinclock_source")
ROOT = _IN_WHEEL if os.path.isdir(_IN_WHEEL) else HOME  # holds the packages, conf/ and run.py


class LastFinder:
    """Finds Twinclock's modules after all other finders have failed."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None):  # type: ignore[no-untyped-def]
        """Return the `ModuleSpec` of one of Twinclock's modules, or None."""
        # These imports are not lazy, since resolving a lazy one may lead to this method again, and would then fail.
        if name == "twinclock_imports":  # in an editable install
            from importlib.machinery import PathFinder  # noqa: PLC0415

            return PathFinder.find_spec(name, [HOME])
        if name.partition(".")[0] not in (*PACKAGES, "conf", "run", "twinclock"):
            return None
        from twinclock_imports.shared_names import last_resort  # noqa: PLC0415

        return last_resort(name, path)


# twinclock.pth takes this module out of sys.modules again, so that a clone in which a script runs brings its own.
_earlier = [index for index, finder in enumerate(sys.meta_path) if getattr(finder, "__module__", "") == __name__]
IS_LOADED_AT_START = bool(_earlier)  # Python reads no .pth file after `pip install --target`
if _earlier:
    sys.meta_path[_earlier[0]] = LastFinder
else:
    sys.meta_path.append(LastFinder)
