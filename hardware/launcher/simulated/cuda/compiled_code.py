"""Refuse to build CUDA sources and DeepSpeed's optimizers, before a compiler runs."""

import re
from typing import Any

import torch

from hardware.launcher.simulated.cuda.advice import OWN_KERNELS
from hardware.launcher.simulated.cuda.refusals import refused
from harness.environment.after_import import after_import
from harness.environment.patching import patch
from harness.signatures import read_signature

_OPTIMIZERS = re.compile(r"(fused|cpu)_(adam|adagrad|lamb|lion)")


def refuse() -> None:
    """Refuse to build CUDA code in this process from now on. Extensions in C++ alone still build."""
    if hasattr(torch.cuda, "_compile_kernel"):  # a private name
        patch(torch.cuda, "_compile_kernel", refused("compiling a CUDA source with NVRTC", OWN_KERNELS))
    after_import("torch.utils.cpp_extension", _refuse_cuda_sources)
    after_import("deepspeed.ops.op_builder.builder", _refuse_optimizers)


def _refuse_cuda_sources(module: Any) -> None:
    def wrap_build(build: Any) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            bound = read_signature(build).bind(*arguments, **options).arguments
            sources = bound.get("sources", ())
            files = [sources] if isinstance(sources, str) else sources
            has_sources = bound.get("cuda_sources") or any(str(file).endswith((".cu", ".cuh")) for file in files)
            if has_sources or bound.get("with_cuda"):
                refused(f"the CUDA extension {bound['name']}", OWN_KERNELS)()
            return build(*arguments, **options)

        return call

    patch(module, "load", wrap_build(module.load))
    patch(module, "load_inline", wrap_build(module.load_inline))


def _refuse_optimizers(module: Any) -> None:
    """Refuse DeepSpeed's compiled optimizers. Those for the CPU call no torch operator, and would take no time."""
    load = module.OpBuilder.load

    def load_or_refuse(builder: Any, *arguments: Any, **options: Any) -> Any:
        if not (match := _OPTIMIZERS.fullmatch(builder.name)):
            return load(builder, *arguments, **options)
        instead = "pass an optimizer of torch.optim to deepspeed.initialize"
        if match[2] == "adam":
            instead = f'set "torch_adam": true in the "params" of the config\'s "optimizer", or {instead}'
        if match[1] == "cpu":
            instead += ', and set "zero_force_ds_cpu_optimizer": false'
        refused(f"DeepSpeed's compiled optimizer {builder.name}", instead)()

    patch(module.OpBuilder, "load", load_or_refuse)
