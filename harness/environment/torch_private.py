"""Torch's private names that have no public equivalent, by the feature that needs them.

Import them from this module, as you would `FakeTensor`. Such an import never fails. If torch has dropped
the name, the result is a class that raises an error when it is used, so that other features keep working. A feature
that replaces private attributes, or calls private methods, begins with `require`.
"""

from functools import cache
from importlib import import_module
from importlib.metadata import version
from operator import attrgetter
from typing import Any, NoReturn

from harness.environment.torch_versions import REMEDY
from harness.errors import UserError

_C10D = "torch.distributed.distributed_c10d"
_NATIVE = "torch._C._distributed_c10d"
NEEDS = {  # feature -> module -> names in it; "old|new" is a name that differs between versions
    "training": {
        "torch": "_C._current_graph_task_id _C.DisableTorchFunction Tensor._is_view Tensor._version",
        "torch.autograd.forward_ad": "_current_level",
        "torch.nn.modules.batchnorm": "_BatchNorm",
        "torch.nn.modules.module": "_has_any_global_hook Module._call_impl Module._compiled_call_impl",
        "torch.utils._python_dispatch": "TorchDispatchMode _disable_current_modes",
        "torch.utils._pytree": "TreeSpec tree_flatten tree_leaves tree_map tree_map_only tree_structure tree_unflatten",
    },
    "wandb in a GPU's backward pass": {"torch": "_C._is_key_in_tls _C._get_obj_in_tls"},
    "shared frozen parameters": {"torch": "_lazy_clone UntypedStorage._cdata", "torch._C": "_storage_Use_Count"},
    "a large model": {"torch._C": "_swap_tensor_impl", "torch": "Tensor._make_subclass nn.Module._apply"},
    "a group of real processes": {
        "torch": "autograd.Variable._execution_engine _C._DisableTorchDispatch "
        "distributed.Reducer._set_forward_pass_work_handle",
        _NATIVE: "ProcessGroup._start_coalescing ProcessGroup._end_coalescing ProcessGroup._register_backend "
        "Backend._allgather_base Backend._reduce_scatter_base "
        "ProcessGroup._set_default_backend ProcessGroupGloo._Options Work._source_rank",
    },
    "a parametrized model as an object": {"torch.nn.utils.parametrize": "_inject_new_class _inject_property"},
    "a resumed run of DistributedDataParallel": {"torch": "distributed.Reducer._rebuild_buckets"},
    "compiled blocks": {"torch._dynamo": "callback_handler config config.recompile_limit"},
    "FSDP": {"torch.distributed.fsdp": "FSDPModule._set_unshard_async_op"},
    "the warm-up of FSDP": {"torch": "_chunk_cat _foreach_copy_"},
    "FSDP in float8": {
        "torch": "_foreach_norm",
        "torch.distributed.fsdp": "FSDPModule._get_fsdp_state",
        "torch.distributed.fsdp._fully_shard": "_fsdp_param.FSDPParam._init_extensions",
    },
    "FSDP with expert parallelism": {
        "torch.distributed.fsdp._fully_shard._fsdp_common": "FSDPMeshInfo ShardPlacementResult"
    },
    "ring attention": {
        "torch": " ".join(
            f"ops.aten._scaled_dot_product_{kernel}{suffix}"
            for kernel in ("flash_attention_for_cpu", "flash_attention", "efficient_attention")
            for suffix in ("", "_backward")
        )
    },
    "pipeline parallelism": {
        "torch.distributed.pipelining._utils": "InferenceMode",
        "torch.distributed.pipelining.schedules": "_batch_p2p _PipelineSchedule "
        "_PipelineSchedule._warmup_p2p|_PipelineSchedule._initialize_pipeline_distributed_state",
    },
    "simulation": {
        _C10D: "_World _world _backend _default_pg_init_method",
        _NATIVE: "_create_work_from_future _register_process_group _register_work _set_thread_isolation_mode "
        "_unregister_all_process_groups",
        "torch._C": "_distributed_c10d _DisableTorchDispatch",
        "torch.optim.optimizer": "_get_foreach_kernels_supported_devices",
        "torch.utils._python_dispatch": "is_traceable_wrapper_subclass_type",
    },
    "a simulated GPU": {
        "torch": "_C._current_autograd_node _C._autograd._top_saved_tensors_default_hooks library.Library._destroy "
        "ops.aten.dropout.default._op_dk UntypedStorage._cdata autograd._get_sequence_nr",
    },
    "simulated DistributedDataParallel": {
        "torch": "_C._current_autograd_node autograd.Variable._execution_engine",
        "torch.distributed": "_register_builtin_comm_hook _register_comm_hook Reducer._install_post_backward_futures "
        "Reducer._set_forward_pass_work_handle",
    },
    "a model of fake tensors": {
        "torch": "_C._get_default_device UntypedStorage._cdata distributed.Reducer._rebuild_buckets",
        "torch.distributed": "_compute_bucket_assignment_by_size",
        "torch._subclasses.fake_tensor": "FakeTensor FakeTensorMode FakeTensorMode._cache_key _BypassDispatchCache "
        "_CacheKeyState _DispatchCacheValidEntry in_kernel_invocation_manager unset_fake_temporarily",
        "torch.distributed.fsdp._fully_shard": "_fsdp_param _fsdp_param._chunk_with_empty",
        "torch.optim.optimizer": "_foreach_supported_types",
    },
    "the launcher": {_C10D: "_get_default_timeout _new_process_group_helper", "torch.cuda": "_lazy_init"},
    "a script under torchrun": {
        "torch": "ops.c10d.barrier.default.redispatch distributed.Work.unbox distributed.ProcessGroup.unbox "
        "autograd.Variable._execution_engine ops._c10d_functional.wait_tensor.default._op_dk"
    },
    "a script with --fake": {"torch": "_C._get_dispatch_mode _C._TorchDispatchModeKey UntypedStorage._cdata"},
    "a script on simulated GPUs": {
        "torch": "_fused_sdp_choice _C._get_sdp_priority_order _C._set_sdp_priority_order Generator._cdata "
        "_C._current_autograd_node autograd._get_sequence_nr",
        "torch._ops": "HigherOrderOperator",
        "torch.cuda": "_cached_device_count _cudart _device_count_nvml _exchange_device _initialized _is_in_bad_fork "
        "_lazy_seed_tracker _maybe_exchange_device _queued_calls graphs._cuda_isCurrentStreamCapturing nvtx._nvtx",
    },
    "flex_attention in a simulated script": {
        "torch._higher_order_ops.flex_attention": "math_attention",
        "torch.nn.attention.flex_attention": "flex_attention_hop _FLEX_ATTENTION_DISABLE_COMPILE_DEBUG",
    },
    "inference mode in a simulated script": {
        "torch": "_C._dispatch_has_kernel_for_dispatch_key _C._SetExcludeDispatchKeyGuard"
    },
    "torch.profiler in a simulated script": {
        "torch.autograd": "_add_metadata_json _supported_activities profiler._disable_profiler "
        "profiler._enable_profiler profiler._prepare_profiler profiler._toggle_collection_dynamic",
    },
    "timing a script's DataLoader": {
        "torch._utils": "ExceptionWrapper",
        "torch.utils.data.dataloader": "_BaseDataLoaderIter _DatasetKind _MultiProcessingDataLoaderIter "
        "_MultiProcessingDataLoaderIter._process_data _MultiProcessingDataLoaderIter._try_put_index "
        "_MultiProcessingDataLoaderIter._reset",
    },
}
_GONE = object()


@cache
def missing(feature: str) -> list[str]:
    """Return the names that a feature of `NEEDS` needs and the installed torch lacks."""
    paths = []
    for module, names in NEEDS[feature].items():
        for name in names.split():
            if all(_find(module, variant) is _GONE for variant in name.split("|")):
                paths.append(f"{module}.{name.rpartition('|')[2]}")
    return paths


def require(feature: str) -> None:
    """Refuse a feature of `NEEDS` if the installed torch lacks one of its names."""
    if names := missing(feature):
        _refuse(feature, names[0])


def preload(module: str) -> None:
    """Import a module, if it exists, that torch would otherwise import while the clock runs."""
    _find(module, "__name__")


def __getattr__(name: str) -> Any:
    for feature, modules in NEEDS.items():
        for module, names in modules.items():
            if name in names.split():
                attribute = _find(module, name)
                return _make_stand_in(feature, f"{module}.{name}") if attribute is _GONE else attribute
    raise AttributeError(f"{name} is not listed in {__name__}.NEEDS")


def _find(module: str, name: str) -> Any:
    try:
        return attrgetter(name)(import_module(module))
    except ImportError, AttributeError:
        return _GONE


def _make_stand_in(feature: str, path: str) -> type:
    return type("Gone", (), {"__new__": lambda *_, **__: _refuse(feature, path)})


def _refuse(feature: str, path: str) -> NoReturn:
    raise UserError(f"{feature} needs {path}, which torch {version('torch')} does not have: {REMEDY}")
