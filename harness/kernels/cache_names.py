"""Names the folders of compiled code by its sources, so that equal copies of Twinclock can share a NUMBA_CACHE_DIR.

Numba names the folder of a function's machine code after the absolute path of its source, so each new clone would
compile everything again.
"""

from functools import cache
from hashlib import sha256
from pathlib import Path

from numba.core.caching import UserProvidedCacheLocator

from harness.environment.patching import patch

_ROOT = Path(__file__).parents[2]
_name_by_path = UserProvidedCacheLocator.get_suitable_cache_subpath  # numba's own method, before it is patched


def hash_kernels() -> str:
    """Return a hash of the files here, and of the simulator's files that are compiled with them.

    Numba's own cache looks only at the file of a cached function, not at the functions that it calls.
    """
    here = Path(__file__).parent
    simulated = here.parents[1] / "hardware" / "simulated"
    memory = simulated / "shared_memory"
    network = simulated / "network"
    models = [memory / "cache_lines.py", memory / "core_cache.py", *memory.glob("memory_*.py")]
    files = sorted([*here.glob("*.py"), *models, network / "arrays.py"])
    return sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:16]


KERNELS_HASH = hash_kernels()  # names the folder of all that this process compiles


@cache
def _name_folder(source: str) -> str:
    """Return the folder for the functions of a source file, relative to numba's cache.

    A user's file keeps numba's name, since two equal files may import different code.
    """
    file = Path(source)
    if not (file.is_relative_to(_ROOT / "harness") or file.is_relative_to(_ROOT / "hardware")):
        return _name_by_path(source)
    module = ".".join(file.relative_to(_ROOT).with_suffix("").parts)
    return f"{module}-{sha256(file.read_bytes()).hexdigest()[:16]}"


def name_folders_by_content() -> None:
    """Name the folders of Twinclock's functions that are defined from now on by their module and its content."""
    patch(UserProvidedCacheLocator, "get_suitable_cache_subpath", staticmethod(_name_folder))
