"""Tells which runs had equal machines, and whether a simulated run models the machine that a real run had.

Only a model of the same machine shows the simulator's error. `sim_numa2`, for example, has the cores of a data sheet,
so its times differ from those of `numa2` even if the simulator is exact.
"""

from collections.abc import Mapping
from functools import cache
from typing import Any

lazy import yaml  # most comparisons have one clock, and need not wait for it

from harness.compare.reading.run import ComparedRun
from harness.records.canonical import digest, find_class_name
from harness.settings.folders import CONF

ANOTHER = "another machine"
# These settings only place workers and tensors, limit their number or add jitter. They do not make another machine.
_PLACEMENT = ("pin_policy", "memory_policy", "sockets", "cores_per_socket", "oversubscribe", "jitter")


def identify_machine(run: ComparedRun) -> str:
    """Return a key that runs share if they had equal processors and GPUs, or equal models of computing and memory."""
    if run.kind == "real":
        return digest([run.manifest.get("host", {}).get("cpu"), _list_gpus(run)])
    hardware = run.config.get("hardware", {})
    measured = run.config.get("measured") or {}
    scaling = [hardware.get("compute_factor"), measured.get("step_s"), measured.get("settings"), measured.get("run")]
    scaling.append("measured/step_s" in run.summary)  # whether a real step was timed to scale the simulation
    return digest([*scaling, _describe_model(hardware.get("compute")), _describe_model(hardware.get("memory"))])


def _describe_model(model: Any) -> Any:
    """Return a model's settings so that equal machines compare equal: without empty values, placement and modules."""
    if not isinstance(model, Mapping):
        return float(model) if isinstance(model, int) else model  # 2 and 2.0 must have the same digest
    settings = {name: _describe_model(value) for name, value in model.items() if value and name not in _PLACEMENT}
    return settings | {"_target_": find_class_name(model)}


def is_another_machine(simulated: ComparedRun, real: ComparedRun) -> bool:
    """Return whether a simulated run models other processors than a real run had.

    That holds for a built-in machine with another GPU, with fixed costs, or with cores that were not measured. A user's
    own file of a machine is taken to describe the real one.
    """
    is_built_in = (CONF / "hardware" / f"{simulated.machine}.yaml").is_file()
    if not is_built_in:
        return False
    compute = simulated.config.get("hardware", {}).get("compute") or {}
    modelled_gpu = (compute.get("gpu") or {}).get("name")
    if compute and (modelled_gpu or _list_gpus(real)):  # if either run has a GPU, both must have the same one
        return _list_gpus(real) != {modelled_gpu}
    has_fixed_costs = "seconds_per_sample" in compute
    return has_fixed_costs or _get_float32_rate(compute) in _read_data_sheet_rates()  # such a rate was not measured


def choose_true_twin(real: ComparedRun) -> str:
    """Return the built-in hardware that models a real run's own machine (its true twin); "" if the user must choose."""
    if _list_gpus(real) or real.machine == "torchrun":
        return ""
    return "sim_netns4" if real.machine == "netns4" else "sim_here"


def name_true_twin(real: ComparedRun) -> str:
    """Return a clause that names the settings which model the machine of a real run."""
    gpus = _list_gpus(real)
    if gpus:
        return f"the true twin needs the hardware/compute of {' and '.join(sorted(gpus))}"
    if real.machine == "torchrun":
        return "the true twin is hardware=sim_here for one host; for several, run `twinclock calibrate cluster`"
    return f"the true twin is hardware={choose_true_twin(real)}, which is calibrated on this one"


def _list_gpus(real: ComparedRun) -> set[str]:
    return {device["name"] for device in real.manifest.get("facts", {}).get("devices", [])}


def _get_float32_rate(compute: Mapping[str, Any]) -> Any:
    return compute.get("flops_per_s", {}).get("float32")


@cache
def _read_data_sheet_rates() -> set[float]:
    """Return the float32 flop/s of the built-in processors. A measured rate is none of these round numbers."""
    rates = set()
    for file in (CONF / "hardware" / "compute").glob("*.yaml"):
        rate = _get_float32_rate(yaml.safe_load(file.read_text(encoding="utf-8")))
        if rate and not str(rate).startswith("$"):  # an interpolation is no number
            rates.add(float(rate))
    return rates
