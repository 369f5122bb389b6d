"""Importing this module gives Twinclock's packages precedence over a user's modules of the same names.

It is the first import of the command `twinclock`, and of the processes that Twinclock starts.
"""

import os
import sys
from importlib import import_module

from twinclock_imports import HOME, IS_LOADED_AT_START, ROOT
from twinclock_imports.shared_names import claim

claim("harness", "hardware", "algorithms")
if ROOT != HOME and not IS_LOADED_AT_START and ROOT not in sys.path:
    sys.path.append(ROOT)  # Hydra's launchers unpickle jobs in new processes, which would lack the finder
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), ROOT]))


def main() -> int:
    """Run the command `twinclock`, and return its exit status."""
    script = sys._getframe(1)
    if os.path.basename(script.f_code.co_filename) == "twinclock":  # any other caller may have done work of its own
        import_module("harness.environment.hash_seed").fix_hash_seed(script)
    return import_module("harness.commands.dispatch").main()
