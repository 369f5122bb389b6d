"""Reports the measurements behind a simulated run. A twin, which simulates this machine, times a step on real cores."""

from collections.abc import Mapping
from typing import Any

from harness.calibration.in_use import warn_about_calibration
from harness.records.metrics import Summary
from harness.runner.setup import Setup
from harness.terminal.caveats import DISTURBED


def summarize_measurements(setup: Setup, calibration: Mapping[str, Any]) -> Summary:
    """Return the summary entries `measured/*`: the step that a twin has timed, and any simulated run's warning."""
    entries: Summary = {}
    if step := setup.own_step:
        entries["measured/step_s"] = step.step_s
        entries["measured/cores"] = step.work.cores
        entries["measured/compute_factor"] = step.factor
    if step and setup.num_workers + setup.num_servers == 1:
        entries["measured/is_whole_run"] = True
    warning = warn_about_measurements(setup, calibration)
    return entries | ({"measured/warning": warning} if warning else {})


def warn_about_measurements(setup: Setup, calibration: Mapping[str, Any]) -> str:
    """Return what is known to be wrong with the measurements that a simulated run rests on; "" if nothing is."""
    warnings = [warn_about_calibration(calibration), setup.scaling.warning]
    doubts = [step.doubt for step in setup.scaling.steps if step.doubt]
    if max((step.disturbed_frac for step in setup.scaling.steps), default=0.0) >= DISTURBED:
        warnings.append("other programs disturbed the timing of the twin's own step: repeat the command on idle cores")
    elif doubts:
        problem = f"the twin doubts the time of a step, even after measuring it again ({doubts[0]})"
        warnings.append(f"{problem}: repeat the command when the machine is quieter")
    return "; ".join(filter(None, warnings))
