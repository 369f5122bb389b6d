"""Let pdb stop in one rank, which has the terminal at the prompt; the other ranks do not stop."""

import os
import pdb
import sys
from typing import Any

from hardware.launcher.simulated.ranks.engine import RankEngine
from harness.environment.patching import patch


def prepare(engine: RankEngine, terminal: int | None) -> None:
    """Adapt pdb in the process of a rank.

    Args:
        terminal: the launcher's standard output if pdb stops in this rank, else None.
    """
    if terminal is None:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        patch(pdb.Pdb, "set_trace", lambda debugger, *_, **__: None)
        return
    loop = pdb.Pdb.cmdloop

    def loop_at_terminal(debugger: pdb.Pdb, *arguments: Any) -> None:
        engine.sleep(0.0)  # the launcher shows what the rank has printed before
        sys.stdout.flush()
        output = os.dup(1)
        os.dup2(terminal, 1)
        try:
            loop(debugger, *arguments)
        finally:
            sys.stdout.flush()
            os.dup2(output, 1)
            os.close(output)

    patch(pdb.Pdb, "cmdloop", loop_at_terminal)
