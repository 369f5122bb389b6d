"""Fits the launcher's settings, which describe the largest run, to a job that needs fewer nodes or GPUs."""

import os
import re
from collections.abc import Mapping
from typing import Any

from hardware.real.world.world import first_host
from harness.hidden_devices import keeps_devices

HAS_LOST_GPUS = "has_lost_gpus"  # our own key in the fitted settings: whether the launcher's GPUs were all removed


def fit_resources(launcher: Mapping[str, Any], has_ranks: bool = False, most_gpus: int | None = None) -> dict[str, Any]:
    """Return the launcher's settings for one job, with all those for GPUs moved into `additional_parameters`.

    Args:
        has_ranks: whether the job has the launcher's nodes and tasks. Otherwise it has one task.
        most_gpus: the most GPUs that the job asks for; None for those of the launcher.
    """
    settings = dict(launcher)
    gpu_keys = [key for key in launcher if "gpu" in key or key == "gres"]  # `gres` lists resources, such as "gpu:8"
    flags = {key: settings.pop(key) for key in gpu_keys if launcher[key]}  # sbatch's flags; later sources win
    flags |= {key.replace("-", "_"): value for key, value in launcher["additional_parameters"].items()}
    flags |= {name.removeprefix("SBATCH_").lower(): value for name, value in find_gpu_variables().items()}
    if most_gpus == 0 and keeps_devices():  # the user wants every process to see a GPU
        most_gpus = 1
    settings[HAS_LOST_GPUS] = most_gpus == 0 and bool(find_gpus(flags))
    if not has_ranks:
        if "nodelist" in flags and str(flags.get("nodes", settings["nodes"])) != "1":  # the list names several hosts
            flags["nodelist"] = first_host(flags["nodelist"])
        settings |= {"nodes": 1, "tasks_per_node": 1}
        flags = {key: value for key, value in flags.items() if key not in ("nodes", "ntasks", "ntasks_per_node")}
    if most_gpus is not None:  # for example, 1 turns gres="gpu:a100:8,disk:50" into "disk:50,gpu:a100:1"
        for key, (kind, count) in find_gpus(flags).items():
            requests = [request for request in str(flags.pop(key)).split(",") if not _is_for_gpus(key, request)]
            if most_gpus:  # ask for GPUs again, but for fewer; without a kind, the request is only the number
                requests.append(f"{kind}:{min(count, most_gpus)}".lstrip(":"))
            if requests:
                flags[key] = ",".join(requests)
    if most_gpus == 0:  # drop all flags about GPUs, but let the job keep the CPUs and the memory of one GPU
        renamed = {"cpus_per_gpu": "cpus_per_task", "mem_per_gpu": "mem"}
        flags = {renamed.get(key, key): value for key, value in flags.items() if key in renamed or "gpu" not in key}
    return settings | {"additional_parameters": flags}


def find_gpu_variables() -> dict[str, str]:
    """Return sbatch's variables that concern GPUs. They take precedence over the flags in a job's script."""
    return {name: value for name, value in os.environ.items() if re.match("SBATCH_(GRES$|.*GPU)", name) and value}


def find_gpus(flags: Mapping[str, Any]) -> dict[str, tuple[str, int]]:
    """Return the kind and the number of GPUs for each flag of sbatch that asks for some.

    >>> find_gpus({"gres": "gpu:a100:8,disk:50", "gpus_per_node": 4, "mem": 8})
    {'gres': ('gpu:a100', 8), 'gpus_per_node': ('', 4)}
    """
    gpus = {}
    for key, value in flags.items():
        for request in str(value).split(","):
            if _is_for_gpus(key, request):
                kind, _, count = request.rpartition(":")
                gpus[key] = (kind, int(count)) if count.isdigit() else (request, 1)
    return gpus


def _is_for_gpus(key: str, request: str) -> bool:
    return key.startswith("gpus") or (key == "gres" and request.partition(":")[0] == "gpu")
