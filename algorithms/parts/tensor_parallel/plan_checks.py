"""Refuses tensor plans under which the split model would give another result than the unsplit one."""

from torch import nn

from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.tensor_parallel.dry_run import sharded_draws, why_plan_is_wrong
from algorithms.parts.tensor_parallel.plan import (
    FUSED,
    check_degree,
    check_plan,
    find_placement,
    partial_parameters,
    plan_of,
    sequence_layers,
    why_positions_stay_whole,
)
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.layered import Layered
from harness.problems.outline import model_to_look_at


def check_tensor_parallel(
    problem: Problem, degree: int, field: str, sequence_parallel: bool, names: SettingNames = ALGORITHM_NAMES
) -> list[str]:
    """Refuse a model that `degree` ranks cannot split, and return warnings.

    Args:
        field: the setting that gives the degree.
    """
    problem = check_plan(problem, sequence_parallel, names)
    check_degree(problem, degree, field, sequence_parallel)
    if degree == 1 or problem.is_fake:
        return []
    sharded_layers = sequence_layers(problem) if sequence_parallel else set()
    _check_parameters(problem, model_to_look_at(problem), sharded_layers)
    cause = why_positions_stay_whole(problem) if sequence_parallel else ""
    if cause:
        setting = f"{names.prefix}.sequence_parallel=true"
        raise UserError(f"{setting} would make {cause} differ between ranks: set it to false")
    skips_dry_run = problem.is_large and not problem.runs_user_code  # built-in plans are tested on small models instead
    reason = "" if skips_dry_run else why_plan_is_wrong(problem, degree)  # None if the dry run does not fit into memory
    if reason:
        raise UserError(f"the problem's tensor_plan does not work with {field}={degree}: {reason}")
    mixed = [name for name, is_sharded in sharded_draws(problem, degree).items() if is_sharded == {True, False}]
    note = "draws random numbers for sharded and replicated activations, so all shards get one mask: use nn.Dropout"
    warnings = [f"{mixed[0] or 'the model'} {note}"] if mixed else []  # the model itself has the name ""
    if reason is None:
        warnings.append("the tensor_plan is not tested, since its dry runs fit no device: try it on a smaller model")
    return warnings


def _check_parameters(problem: Layered, model: nn.Module, sharded_layers: set[str]) -> None:
    """Refuse tied parameters that are split differently, and split ones that are read outside of their module."""
    plan = plan_of(problem)
    summed = partial_parameters(model, plan, sharded_layers, every_name=True)  # the ranks sum their gradients
    aliases: dict[nn.Parameter, dict[str, str]] = {}  # for each parameter, its names and the names of its modules
    for owner, module in model.named_modules():
        for name, parameter in module.named_parameters(owner, recurse=False):
            aliases.setdefault(parameter, {})[name] = owner
    for owners in aliases.values():
        treatments = set()  # how the plan treats the parameter under each of its names
        for name, owner in owners.items():
            num_fused = FUSED.get(plan.get(owner, ""), 1)
            treatments.add((find_placement(model, plan, name), num_fused, name in summed))
        if len(treatments) > 1:
            fix = "split them along the same dimension, or leave them out of the plan"
            raise UserError(f"{' and '.join(owners)} are tied, and the tensor_plan splits them differently: {fix}")
        name = next(iter(owners))
        stacks = trace_of(problem).readers.get(name, ())  # the modules that were running at each read of the parameter
        is_read_outside = any(set(stack).isdisjoint(owners.values()) for stack in stacks)
        if is_read_outside and (name in summed or find_placement(model, plan, name).is_shard()):
            fix = "leave the module out of the plan"
            raise UserError(f"the tensor_plan splits {name}, which is read outside of its module's `forward`: {fix}")
