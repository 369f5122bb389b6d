"""Native kernels: compiled loops of per-sample updates on a flat model, which release the interpreter's lock.

base.py     the Kernel; functions.py has the three functions that each kind defines
loop.py     the loop that runs a chunk of samples for real; the simulator has its own, over the same three functions
stretch.py  what real threads do between two chunks: claim, merge, count and meet; lanes.py has their memory
minibatch.py  the forward and backward pass of a minibatch, as torch operators
access.py   how workers update a shared model: lock-free, atomically, or under locks (locks.py)
numbers.py  how a coordinate is read and added to: floats, rounded numbers, replicas of the hottest coordinates
merge.py    the merge of a replica into a common model
native.py   instructions that numba lacks
cache.py    the folder of compiled kernels; cache_files.py checks its files, and cache_names.py names them
"""

import os
import sys

import numba

from harness.kernels.cache import cache_folder
from harness.kernels.cache_files import check_cache_files
from harness.kernels.cache_names import KERNELS_HASH, name_folders_by_content


def _enable_compiling() -> None:
    """Override NUMBA_DISABLE_JIT. Kernels use atomic instructions and raw addresses, which Python cannot interpret."""
    if not numba.config.DISABLE_JIT:
        return
    os.environ["NUMBA_DISABLE_JIT"] = "0"
    numba.config.reload_config()
    if "multiprocessing.forkserver" not in " ".join(sys.orig_argv):  # the server's parent prints the note
        fix = "to debug a function of your own, call its `py_func`"
        print(f"note: NUMBA_DISABLE_JIT is ignored, since Twinclock's kernels must be compiled: {fix}", file=sys.stderr)


_enable_compiling()
numba.config.CACHE_DIR = str(cache_folder() / KERNELS_HASH)
check_cache_files()
name_folders_by_content()
