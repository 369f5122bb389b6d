"""The commands that users type. Each has a file or a folder, and `dispatch.py` chooses among them."""

import sys

from harness.environment.hash_seed import fix_hash_seed
from harness.environment.interrupts import handle_interrupts
from twinclock_imports.shared_names import claim as _claim

# `python -m harness.commands.compare` imports this package first, so a command is set up here before its own imports.
# During that import `sys.argv[0]` is "-m", and the module's name is at the same place from the end of `sys.orig_argv`.
if sys.argv[:1] == ["-m"] and sys.orig_argv[-len(sys.argv)].startswith(f"{__name__}."):
    fix_hash_seed()
    handle_interrupts()
_claim("algorithms")  # otherwise a user's algorithms/base.py could be imported in place of ours
