"""Imports what most processes of the tests need, in the servers that fork them.

It computes nothing with torch, which would fix the vector instructions and start threads.
"""

import gc
from importlib import import_module
from pathlib import Path

from caches import compile_once, count_frozen_once

from harness.environment.ending import freeze_until_exit

gc.disable()
compile_once()
for name in ("harness.commands.run.start", "hardware.real.machine", "sklearn.datasets", "torch._dynamo"):
    import_module(name)
import_module("scipy.optimize")  # for the fit that finds the crossing of a target
for package in ("algorithms", "harness/problems", "harness/problems/built_in", "harness/problems/users/table"):
    for path in sorted((Path(__file__).parents[2] / package).glob("[a-z]*.py")):
        import_module(f"{package.replace('/', '.')}.{path.stem}")
import_module("numba.core.registry").cpu_target.target_context.refresh()
freeze_until_exit()  # so that no collection in a forked process touches, and so copies, these objects
count_frozen_once()
gc.set_threshold(20_000)
gc.enable()
