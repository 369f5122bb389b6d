"""Tells a model of the machine that a real run had from a model of another machine.

Only the former shows the simulator's error. `sim_numa2`, for example, has the cores of a data sheet, so its times
differ from those of `numa2` even if the simulator is exact.
"""

from collections.abc import Mapping
from functools import cache
from typing import Any

from harness.compare.reading.run import Run
from harness.settings.folders import CONF

ANOTHER = "another machine"


def is_another_machine(simulated: Run, real: Run) -> bool:
    """Return whether a simulated run models other processors than a real run had.

    That holds for a built-in machine with another GPU, with fixed costs, or with cores that were not measured. A user's
    own file of a machine is taken to describe the real one.
    """
    if not (CONF / "hardware" / f"{simulated.machine}.yaml").is_file():
        return False
    compute = simulated.config.get("hardware", {}).get("compute") or {}
    modelled = (compute.get("gpu") or {}).get("name")
    if compute and (modelled or _list_gpus(real)):
        return _list_gpus(real) != {modelled}
    return "seconds_per_sample" in compute or _get_float32_rate(compute) in _read_data_sheet_rates()


def name_true_twin(real: Run) -> str:
    """Return a clause that names the settings which model the machine of a real run."""
    gpus = _list_gpus(real)
    if gpus:
        return f"the true twin needs the hardware/compute of {' and '.join(sorted(gpus))}"
    if real.machine == "netns4":
        return "the true twin is hardware=sim_netns4, which is calibrated on this one"
    if real.machine == "torchrun":
        return "the true twin needs a calibration of these hosts: hardware/compute=here"
    return "the true twin is hardware=sim_here, which is calibrated on this one"


def _list_gpus(real: Run) -> set[str]:
    return {device["name"] for device in real.manifest.get("facts", {}).get("devices", [])}


def _get_float32_rate(compute: Mapping[str, Any]) -> Any:
    return compute.get("flops_per_s", {}).get("float32")


@cache
def _read_data_sheet_rates() -> set[float]:
    """Return the float32 flop/s of the built-in processors. A measured rate is none of these round numbers."""
    import yaml  # noqa: PLC0415 - most comparisons have one clock, and need not wait for it

    rates = set()
    for file in (CONF / "hardware" / "compute").glob("*.yaml"):
        rate = _get_float32_rate(yaml.safe_load(file.read_text(encoding="utf-8")))
        if rate and not str(rate).startswith("$"):  # an interpolation is no number
            rates.add(float(rate))
    return rates
