"""Checks before a run that `parallelize` can split the model as the settings say."""

from math import gcd

from algorithms.base import Preflight
from algorithms.parts.context.checks import check_context
from algorithms.parts.float8.settings import add_float8
from algorithms.parts.fsdp.blocks import check_repeated_blocks, notes_of_blocks
from algorithms.parts.fsdp.inputs import notes_of_inputs
from algorithms.parts.parallelize.compiling import list_eager_parts
from algorithms.parts.parallelize.settings import Parallelism, optimizer_of
from algorithms.parts.pipeline.chain_checks import check_chain, check_cuts
from algorithms.parts.pipeline.micro_batch_counts import check_batch_norm, check_micro_batches
from algorithms.parts.pipeline.nesting import open_nested_layers
from algorithms.parts.pipeline.schedules import OneFOneB
from algorithms.parts.pipeline.stages import check_costs, check_layered, check_stages
from algorithms.parts.split_models.checks import (
    check_no_hooks,
    check_param_dtype,
    check_splittable,
    notes_of_gathering,
    notes_of_stages,
)
from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.tensor_parallel.plan_checks import check_tensor_parallel
from harness.core.declarations.preflight import ring_pairs
from harness.errors import Unfit, UserError
from harness.problems.base import Problem
from harness.problems.experts.modules import experts_in
from harness.problems.outline import shapes_of


def check_parallelism(algorithm: GradientAlgorithm, problem: Problem, settings: Parallelism) -> Preflight:
    """Refuse a model that cannot be split as the settings say, and describe the run; see `Algorithm.preflight`."""
    sizes = settings.sizes
    notes = check_techniques(algorithm, problem, settings) + notes_of_idle_settings(algorithm, problem, settings)
    metrics = {}
    if settings.pipeline_schedule:
        metrics["pipeline/bubble_frac"] = settings.pipeline_schedule.bubble_frac(sizes.pipeline, settings.micro_batches)
    if problem.is_fake and sizes.expert > 1:
        metrics["predicted/expert_skew"] = settings.expert_skew
    dtype = settings.param_dtype
    pairs = ring_pairs(sizes.num_workers, stride=sizes.stage_size)
    eager = list_eager_parts(problem, settings) if settings.fused else None
    preflight = Preflight(settings.axes, metrics, notes, compute_dtype=dtype, direct_pairs=pairs, eager_parts=eager)
    return add_float8(preflight, problem, settings.float8_recipe, settings.float8_skip, settings.names)


def check_techniques(algorithm: GradientAlgorithm, problem: Problem, settings: Parallelism) -> list[str]:
    """Refuse a model that one of the techniques in use cannot split, and return warnings."""
    sizes = settings.sizes
    names = settings.names
    check_costs(problem, settings.balance)
    notes = notes_of_gathering(optimizer_of(algorithm), sizes.expert * sizes.tensor * settings.num_shards)
    if sizes.context > 1:
        is_ring = settings.context_attention == "ring"
        notes += check_context(problem, sizes, is_ring, settings.sequence_parallel is True, names)
    if sizes.expert > 1:
        _check_experts(problem, sizes.expert, names)
    if settings.uses_axis("tensor"):
        sequence_parallel = settings.uses_sequence_parallel(problem)
        setting = settings.name_size_setting("tensor")
        notes += check_tensor_parallel(problem, sizes.tensor, setting, sequence_parallel, names)
    if settings.uses_axis("pipeline"):
        notes += _check_pipeline(algorithm, problem, settings)
    elif settings.needs_blocks:
        notes += notes_of_blocks(problem)
    if settings.pipeline_schedule:
        batch_size = algorithm.batch_size
        check_micro_batches(settings.pipeline_schedule, sizes.pipeline, settings.micro_batches, batch_size, names)
        notes += check_batch_norm(problem, algorithm.accumulate * settings.micro_batches, batch_size)
    check_splittable(problem)
    if settings.uses_fsdp:
        check_repeated_blocks(problem, settings.min_block_parameters)
    if any(axis.name != "pipeline" for axis in settings.axes):  # a plain pipeline keeps the model's own parameters
        check_no_hooks(problem)
    check_param_dtype(problem, settings.param_dtype, names)
    return notes + notes_of_inputs(problem, settings.param_dtype, algorithm.autocast)


def _check_pipeline(algorithm: GradientAlgorithm, problem: Problem, settings: Parallelism) -> list[str]:
    """Refuse a model that cannot be cut into the stages, and return warnings."""
    schedule = settings.pipeline_schedule
    assert schedule is not None
    names = settings.names
    depth = settings.sizes.pipeline
    num_stages = depth * schedule.stages_per_worker
    problem = check_layered(problem)
    if not settings.uses_axis("tensor") and settings.sizes.context == 1:  # these split the outermost layers' outputs
        problem = open_nested_layers(problem, num_stages)
    check_stages(problem, depth, schedule.stages_per_worker, settings.name_size_setting("pipeline"), names)
    check_chain(problem, optimizer_of(algorithm), depth, algorithm.autocast)
    no_ties = ""  # the end of the error about a parameter that is tied across stages; "" if ties are allowed
    if settings.uses_fsdp and schedule.stages_per_worker > 1:
        fix = f"set {names.prefix}.shard_data=false, or {names.pipeline_schedule}=one_f_one_b"
        no_ties = f"and torch's FSDP cannot shard it for two stages of a worker: {fix}"
    check_cuts(problem, settings.balance, settings.micro_batch_size(algorithm), num_stages, no_ties)
    notes = notes_of_stages(optimizer_of(algorithm), depth)
    if problem.is_fake and schedule.holds_more:  # a warning that torch's schedule needs more memory than its paper says
        notes.append(schedule.holds_more)
    return notes


def notes_of_idle_settings(  # noqa: C901 - one independent case for each setting
    algorithm: GradientAlgorithm, problem: Problem, settings: Parallelism
) -> list[str]:
    """Return warnings about the settings that have no effect in the mesh that the user has chosen."""
    if settings.mesh is None:
        return []
    sizes = settings.sizes
    prefix = settings.names.prefix
    reasons = {}
    if settings.sequence_parallel is True and sizes.tensor == 1:
        reasons["sequence_parallel=true"] = "there is one worker along tensor"
    if settings.shard_data and sizes.replicas == 1:
        reasons["shard_data=true"] = "there is one worker along data"
    if settings.context_attention != "ring" and sizes.context == 1:
        reasons["context_attention=all_to_all"] = "there is one worker along context"
    if not isinstance(settings.pipeline_schedule, OneFOneB) and sizes.pipeline == 1:
        reasons["pipeline_schedule"] = "there is one worker along pipeline"
    could_be_narrower = problem.dtype == "float32" and "bfloat16" in problem.dtypes and not algorithm.autocast
    if settings.master_weights and could_be_narrower:
        reasons["master_weights=true"] = "the model computes in float32 too; set problem.dtype=bfloat16"
    if settings.distributed_optimizer and settings.shard_data:
        reasons["distributed_optimizer=true"] = f"{prefix}.shard_data=true shards the optimizer's state too"
    if settings.may_overlap_gradients and not settings.overlaps_gradients(problem):
        reasons["overlap_gradients=true"] = "a weight of this model may get several gradients in one pass"
    if settings.shard_size and not settings.shard_data:
        reasons[f"shard_size={settings.shard_size}"] = f"{prefix}.shard_data is false"
    if settings.prefetch and not settings.shard_data:
        reasons[f"prefetch={settings.prefetch}"] = f"{prefix}.shard_data is false"
    if sizes.tensor > 1 and settings.tensor_overlap != "none" and not settings.overlap_pieces:
        reasons[f"tensor_overlap={settings.tensor_overlap}"] = "a zero-bubble schedule delays the weight gradients"
    elif sizes.tensor > 1 and settings.tensor_overlap == "all" and not settings.uses_sequence_parallel(problem):
        reasons["tensor_overlap=all"] = "without sequence parallelism it equals tensor_overlap=backward"
    if settings.expert_skew > 1 and not (problem.is_fake and sizes.expert > 1):
        reason = f"it applies only to predictions with {prefix}.mesh.expert above 1"
        reasons[f"expert_skew={settings.expert_skew:g}"] = reason
    return [f"{prefix}.{setting} has no effect: {reason}" for setting, reason in reasons.items()]


def _check_experts(problem: Problem, size: int, names: SettingNames = ALGORITHM_NAMES) -> None:
    """Refuse a model whose experts cannot be divided among `size` workers."""
    field = f"{names.prefix}.mesh.expert"
    layers = experts_in(shapes_of(problem))
    if not layers:
        kinds = "those of transformers, or harness.problems.experts.modules.RoutedExperts"
        raise Unfit(f"{field}={size} needs routed experts ({kinds}), and the model has none: set {field}=1")
    for name, module in layers.items():
        if module.num_experts % size:
            fewer = gcd(size, *(layer.num_experts for layer in layers.values()))
            rule = f"must divide the {module.num_experts} experts of {name}"
            raise UserError(f"{field} {rule}, got {size}: set {field}={fewer}")
        if name.endswith(".base_layer"):  # PEFT's name for a module that it has wrapped with an adapter
            fix = f"list only linear layers in problem.lora_modules, such as [q_proj,v_proj], or set {field}=1"
            raise UserError(f"{field}={size} cannot divide experts that have LoRA adapters: {fix}")
    trace = trace_of(problem)  # a stack in a trace lists the running modules, outermost first
    ancestors = {""}  # the names of the modules that contain experts; "" is the model itself
    for name in layers:
        ancestors.update(name[:end] for end, character in enumerate(name) if character == ".")
    for stack in sorted(trace.branches):  # the places where the model may take another path on another worker
        branching = stack[-1] if stack else ""
        if branching in ancestors:
            subject = branching or "the loss or the model"
            reason = f"{subject} reads tensor values or random numbers in Python, and may skip them"
            raise UserError(f"{field}={size} needs all workers to call the same experts, but {reason}: set {field}=1")
    for name, stacks in trace.readers.items():  # the places where each parameter is read
        owner = name.rpartition(".")[0]
        if owner in layers and any(owner not in stack for stack in stacks):
            raise UserError(f"{field}={size} divides {name}, which is read outside of its module: set {field}=1")
