"""The commands that users type. Each has a file or a folder, and `dispatch.py` chooses among them."""

import sys

from harness.environment.hash_seed import fix_hash_seed
from harness.environment.interrupts import handle_interrupts
from twinclock_imports.shared_names import claim as _claim

# `python -m harness.commands.compare` imports this package before the command's own imports, with "-m" as sys.argv[0].
if sys.argv[:1] == ["-m"] and sys.orig_argv[-len(sys.argv)].startswith(f"{__name__}."):
    fix_hash_seed()
    handle_interrupts()
_claim("algorithms")  # otherwise a user's algorithms/base.py could be imported in place of ours
