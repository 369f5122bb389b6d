"""Says which fused kernels of a prediction a real run lacks, and predicts the step without any.

A real run compiles at most its blocks and its loss. So its step and its memory should lie between the two predictions.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from harness.core.declarations.memory_use import GIB
from harness.records.metrics import Summary
from harness.runner.program.making import make_program
from harness.runner.setup import Setup


def predict_eagerly(setup: Setup) -> Summary:
    """Return the eager figures of a prediction with fused kernels, by key of docs/reference/metrics.md; else {}."""
    if not is_priced_as_fused(setup):
        return {}
    machine: Any = setup.machine
    by_rank = {rank: replace(device, fused=False) for rank, device in machine.compute_from_rank.items()}
    machine = replace(machine, compute=replace(machine.compute, fused=False), compute_from_rank=by_rank)
    execution = machine.execute(make_program(setup), lambda samples: None)
    if isinstance(execution.failure, KeyboardInterrupt):
        raise execution.failure
    metrics = execution.metrics
    note = f"kernels are priced as fused, but {describe_real_run(setup.preflight.eager_parts)}"
    if "predicted/step_s" not in metrics:
        return {"predicted/eager_note": f"{note}; there are no eager figures ({execution.failure})"}
    step_s = metrics["predicted/step_s"]
    peak_bytes = metrics["predicted/peak_memory_bytes_max"]
    note += f"; with no fused kernel, a step takes {step_s:.3g} virtual s and {peak_bytes / GIB:.3g} GiB"
    if metrics.get("predicted/memory/free_bytes", 0) < 0:
        note += ", which does not fit"
    return {"predicted/eager_note": note, "predicted/eager_step_s": step_s, "predicted/eager_memory_bytes": peak_bytes}


def is_priced_as_fused(setup: Setup) -> bool:
    """Return whether the simulated devices of a run charge the times of fused kernels."""
    return bool(getattr(setup.hardware.known_settings.compute, "fused", False))


def describe_real_run(eager_parts: Sequence[str] | None) -> str:
    """Return a clause that says which parts of a step a real run does not compile."""
    if eager_parts is None:
        return "a real run compiles nothing"
    *others, last = eager_parts
    listed = f"{', '.join(others)} and {last}" if others else last
    return f"torch.compile in a real run leaves out {listed}"
