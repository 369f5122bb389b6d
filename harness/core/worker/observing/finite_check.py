"""Notices between the evaluation points that a model has diverged, so that it does not train on for long."""

import math

import torch

from harness.core.declarations.deferred import may_defer
from harness.core.program.program import Program
from harness.core.worker.observing.shards import Observed, local_values

CHECKS = 1000  # how often a run checks that the model is finite, evenly spaced in samples
CHECK_STEPS = 16  # the fewest steps between two checks: a check is not timed, but it slows the next step
CHECKED_PER_STEP = 2**13  # a check reads all of each sparse table, so checks are a step apart per this many elements


class FiniteCheck:
    """Decides when one worker checks that its model is finite, and checks it."""

    def __init__(self, program: Program) -> None:
        self._every_samples = max(1, program.budget_samples // CHECKS)
        table_elements = sum(program.problem.traits.shapes[name].numel() for name in program.sparse_tables)
        self._least_updates = max(CHECK_STEPS, table_elements // CHECKED_PER_STEP)
        self._unchecked = 0  # the updates of this worker since its last check
        self._sum: torch.Tensor | None = None  # the sum of all parameters at the last check, on the CPU

    def count_step(self, before: int, after: int, updates: int) -> bool:
        """Count a step that has raised the run's samples from `before` to `after`; return whether a check is due."""
        self._unchecked += max(1, updates)
        if self._unchecked < self._least_updates or before // self._every_samples >= after // self._every_samples:
            return False
        self._unchecked = 0
        return True

    def is_finite(self, model: Observed | None) -> bool:
        """Return whether all parameters are finite.

        On an accelerator the check does not synchronize: it reads the sum that an earlier check has computed. A
        simulated rank does wait, since the step at which its run ends must not depend on the speed of a real GPU.
        """
        flat = local_values(model)
        if self._sum is None:
            self._sum = torch.zeros((), dtype=torch.float64, pin_memory=flat.is_cuda)
        self._sum.copy_(flat.sum(), non_blocking=may_defer())
        # The sum of finite large numbers may overflow.
        return math.isfinite(self._sum.item()) or bool(torch.isfinite(flat).all())
