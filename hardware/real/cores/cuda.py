"""The CUDA devices that torch sees on this machine."""

import os
import platform
import re
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

import torch
import torch.distributed as dist

from harness.environment import install_torch

SHARING_VARIABLE = "NCCL_MULTI_RANK_GPU_ENABLE"


@dataclass(frozen=True)
class CudaDevice:
    """A CUDA device. `capability` is its compute capability, such as "8.6"."""

    name: str
    memory_bytes: int
    capability: str


def devices() -> list[CudaDevice]:
    """Return all CUDA devices that torch may use, in torch's order."""
    if not torch.cuda.is_available():
        return []
    properties = [torch.cuda.get_device_properties(number) for number in range(torch.cuda.device_count())]
    return [CudaDevice(gpu.name, gpu.total_memory, f"{gpu.major}.{gpu.minor}") for gpu in properties]


def why_no_device() -> str:
    """Return why torch sees no device, and what to do about it."""
    driver = install_torch.find_driver()
    built_for = torch.version.cuda
    if driver is None:
        return "there is no NVIDIA driver: use a machine with one"
    if built_for is None:
        return f"it was built without CUDA: {_suggest_build(driver)}"
    if int(built_for.partition(".")[0]) > driver.cuda[0]:
        return f"it was built for CUDA {built_for}, which does not run on {driver}: {_suggest_build(driver)}"
    if not driver.gpus and (visible := os.environ.get("CUDA_VISIBLE_DEVICES")) is not None:
        return f"the driver shows no GPU with CUDA_VISIBLE_DEVICES={visible!r}: name a GPU that nvidia-smi lists"
    if not driver.gpus:
        return "the driver shows no GPU: use a machine or a job in which nvidia-smi lists one"
    return f"it cannot initialize CUDA on {driver}: see the error of torch.cuda.init()"


def why_no_kernels(used: Sequence[CudaDevice]) -> str:
    """Return a message that names the devices for which torch has no kernels, with a fix; "" if there are none."""
    # Torch lists machine code as "sm_80", which runs up to capability 8.9, and PTX as "compute_80".
    compiled = re.findall(r"(sm|compute)_(\d+)", " ".join(torch.cuda.get_arch_list())) if torch.version.cuda else []
    gpus = tuple(install_torch.FoundGpu(device.name, int(device.capability.replace(".", ""))) for device in used)
    if not compiled:
        return ""
    for gpu in gpus:
        lowest = {"sm": gpu.capability // 10 * 10, "compute": 0}  # the driver compiles PTX for any later GPU
        if not any(lowest[kind] <= int(number) <= gpu.capability for kind, number in compiled):
            driver = install_torch.find_driver()
            remedy = "install another build"
            if driver:
                remedy = _suggest_build(install_torch.NvidiaDriver(driver.cuda, (gpu,)))
            return f"this build has no kernels for {gpu}: {remedy}"
    return ""


def _suggest_build(driver: install_torch.NvidiaDriver) -> str:
    """Return how to get a build of torch that fits a driver and its GPUs."""
    build = install_torch.fitting_build(driver, platform.machine())
    if build is None:
        return install_torch.why_none_fits(driver, platform.machine())
    return (
        f"delete .venv and run `make run TORCH={build}` (without a clone, install torch=={install_torch.RELEASE} "
        f"from {install_torch.INDEX}/{build} into a new environment)"
    )


def has_nccl() -> bool:
    """Return whether this torch was built with NCCL."""
    return dist.is_available() and dist.is_nccl_available()


def may_nccl_share_gpus() -> bool:
    """Return whether the environment lets several ranks of NCCL use one GPU, which is good only for tests."""
    return os.environ.get(SHARING_VARIABLE) == "1"


def versions() -> dict[str, Any]:
    """Return the versions of the driver and of torch's CUDA and NCCL; unknown versions are left out."""
    by_name: dict[str, Any] = {"cuda": torch.version.cuda, "driver": next(iter(_query_gpus("driver_version")), None)}
    if has_nccl() and torch.cuda.is_available():
        by_name["nccl"] = ".".join(map(str, torch.cuda.nccl.version()))
    return {name: version for name, version in by_name.items() if version}


@cache
def is_exclusive() -> bool:
    """Return whether a GPU of this machine admits only one process at a time, as on some clusters."""
    return "Exclusive_Process" in _query_gpus("compute_mode")


def _query_gpus(field: str) -> list[str]:
    """Return the value that nvidia-smi has for each GPU; [] if it does not answer."""
    try:
        command = ["nvidia-smi", f"--query-gpu={field}", "--format=csv,noheader"]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=30).stdout.split()
    except OSError, subprocess.SubprocessError:
        return []
