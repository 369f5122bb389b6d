"""Checks that the devices of a run can compute in float8."""

from algorithms.parts.float8.recipes import RECIPES
from harness.errors import UserError
from harness.runner.setup import Setup


def check_float8(setup: Setup) -> list[str]:
    """Refuse simulated GPUs that lack kernels for the run's float8 recipe, and warn if float8 is emulated."""
    name = setup.preflight.float8  # the recipe, which says how matrices are scaled
    if name is None:
        return []
    hardware = setup.hardware.known_settings
    computes = filter(None, (hardware.compute, *hardware.compute_from_rank.values()))  # the simulator's device models
    devices = [compute for compute in computes if compute.streams]  # only accelerators have streams
    for device in devices:
        gpu = getattr(device, "gpu", None)  # a model that names no GPU is not limited by a CUDA compute capability
        supported = [recipe.name for recipe in RECIPES.values() if gpu is None or recipe.capability <= gpu.capability]
        if hasattr(device, "flops_per_s") and "float8" not in device.flops_per_s:  # it has no speed for float8
            supported = []
        if name not in supported:
            field = "algorithm.inner.float8" if setup.algorithm.known_settings.inner else "algorithm.float8"
            lacks = f"{field}={name} needs tensor cores for it, which {gpu.name if gpu else 'hardware.compute'} lacks"
            other = "b200" if name == "mxfp8" else "h100"
            fallback = supported[0] if supported else "false"
            raise UserError(f"{lacks}: set {field}={fallback}, or hardware/compute={other}")
    if devices:
        return []
    where = "CPUs, on GPUs without float8, with scales of blocks, and in experts" if setup.hardware.has_gpus else "CPUs"
    return [f"float8 is emulated on {where}: values are rounded as in float8 kernels, but steps take longer"]
