"""Refuse the calls of `torch.cuda` that need a real GPU, each with a sentence that says what to do."""

import sys
import warnings
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from typing import Any, NoReturn

import torch

from harness.environment.patching import patch
from harness.errors import UserError

_libraries = list[torch.library.Library]()  # torch unregisters a library's kernels once nothing refers to it
_INSTEAD_OF_SENSORS = "the summary of the run has the share of time in which the GPU computes"
# What to do instead -> {module of torch: its refused names, separated by spaces}. "" refuses the whole module.
_REFUSED = {
    "run without CUDA graphs": {
        "cuda": "CUDAGraph graph graph_pool_handle make_graphed_callables export_dot export_graph_data",
        "cuda.graph_annotations": "dump_kernel_py_stacks",
        "accelerator": "Graph",
    },
    "let torch allocate tensors in its usual way": {
        "cuda": "caching_allocator_alloc caching_allocator_delete CUDAPluggableAllocator change_current_allocator "
        "LocalizedAllocator MemPool use_mem_pool",
    },
    "read torch.cuda.memory_stats() or memory_snapshot()": {
        "cuda": "host_memory_stats host_memory_stats_as_nested_dict reset_accumulated_host_memory_stats "
        "reset_peak_host_memory_stats list_gpu_processes",
        "cuda.memory": "_record_memory_history",
    },
    _INSTEAD_OF_SENSORS: {"cuda": "utilization memory_usage temperature power_draw clock_rate"},
    "use torch.cuda.Stream()": {
        "cuda": "ExternalStream get_stream_from_external GreenContext",
        "cuda.green_contexts": "get_num_locality_domains is_localization_supported",
    },
    "use torch's operators": {
        "cuda": "current_blas_handle current_solver_handle _sleep",
        "cuda.jiterator": "_create_jit_fn _create_multi_output_jit_fn",
        "cuda.tunable": "",
        "backends.cuda": "blas_workspace_size cublas_workspace_size cublaslt_workspace_size",
    },
    "keep sparse tensors on the CPU": {"cuda.sparse": ""},
    "read the file with torch.load": {"cuda.gds": ""},
    "read torch.cuda.get_device_properties()": {"accelerator": "get_device_capability"},
    "a rank has one GPU, so use DistributedDataParallel or torch.distributed": {
        "cuda.nccl": "",
        "nn.parallel.comm": "broadcast broadcast_coalesced reduce_add reduce_add_coalesced scatter gather",
    },
}


class Refused(UserError, AttributeError, RuntimeError):
    """The simulated GPU cannot do this; `hasattr` returns False for it."""


def refused(what: str, instead: str) -> Callable[..., NoReturn]:
    """Return a function that refuses to do something, and says what to do."""

    def refuse(*arguments: Any, **options: Any) -> NoReturn:
        raise Refused(f"{what} is not supported on a simulated GPU: {instead}")

    return refuse


def refuse_all() -> None:
    """Refuse all of `_REFUSED` for good. A class is kept for annotations and `isinstance`, but refuses to be called."""
    refusals_by_id = {}
    for instead, modules in _REFUSED.items():
        for path, names in modules.items():
            if find_spec(f"torch.{path}") is None:  # some modules are not in all versions
                continue
            module = import_module(f"torch.{path}")
            for name in names.split() or _list_public_names(module):
                original = getattr(module, name, None)
                refusal = refused(f"torch.{path}.{name}", instead)
                if type(original) is type or type(original).__module__.startswith("pybind11"):  # a class
                    patch(original, "__new__", staticmethod(refusal))
                elif original is not None:  # some names are not in all versions
                    refusals_by_id[id(original)] = refusal
                    patch(module, name, refusal)
    # A function such as `torch.cuda.graph_pool_handle` is also in the submodule that defines it. Refuse it there too.
    for module in filter(None, (torch.cuda.memory, torch.cuda.graphs, sys.modules.get("torch.cuda.comm"))):
        for name, original in vars(module).items():
            if id(original) in refusals_by_id:
                patch(module, name, refusals_by_id[id(original)])


def refuse_sparse_tensors() -> None:
    """Refuse permanently to make sparse tensors on a GPU."""

    def refuse(*arguments: Any, **options: Any) -> NoReturn:
        raise Refused("sparse tensors cannot lie on a simulated GPU: keep them dense, or on the CPU")

    aten = torch.library.Library("aten", "IMPL")
    with warnings.catch_warnings(action="ignore"):  # about kernels that are replaced
        for name in ("_sparse_coo_tensor_with_dims", "_sparse_coo_tensor_with_dims_and_tensors"):
            aten.impl(name, refuse, "SparseCUDA")
    _libraries.append(aten)


def _list_public_names(module: Any) -> list[str]:
    """Return a module's `__all__`, or else the names of its classes."""
    return getattr(module, "__all__", None) or [name for name, value in vars(module).items() if isinstance(value, type)]
