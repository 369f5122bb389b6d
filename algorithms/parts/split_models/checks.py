"""Checks and warnings shared by all algorithms that shard or split a model."""

from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.coupling import notes_of_coupling
from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from harness.errors import UserError
from harness.problems.base import Problem


def check_splittable(problem: Problem) -> None:
    """Refuse a model whose forward pass writes to a parameter, since the write would not reach all its copies."""
    for name in (*problem.traits.rewritten, *trace_of(problem).changed_parameters):
        fix = "make it a buffer, or use algorithm=ddp"
        raise UserError(f"the forward pass changes the parameter {name}, which a split model would lose: {fix}")
    problem.traits.refuse_constraints("a split model")


def check_no_hooks(problem: Problem) -> None:
    """Refuse a hook on a parameter's gradient, for algorithms that replace parameters by shards or copies."""
    for name in problem.traits.hooked:
        fix = "use algorithm=ddp, fsdp_plain or pipeline"
        raise UserError(f"the parameter {name} has a hook on its gradient, which this algorithm would lose: {fix}")


def check_param_dtype(problem: Problem, param_dtype: str | None, names: SettingNames = ALGORITHM_NAMES) -> None:
    """Refuse to gather a BatchNorm layer's weights in a dtype that differs from its running statistics."""
    for name in trace_of(problem).changed_buffers:
        if param_dtype not in (None, problem.dtype) and name.endswith("running_mean"):
            fix = f"set {names.prefix}.param_dtype=null algorithm.autocast=bfloat16"
            setting = f"{names.prefix}.param_dtype={param_dtype}"
            raise UserError(f"{setting} does not fit the {problem.dtype} buffer {name}: {fix}")


def paths_differ(problem: Problem) -> bool:
    """Return whether the parameters that get a gradient may depend on the batch, and so on the rank."""
    return not problem.is_fake and bool(trace_of(problem).branches or problem.traits.unused)


def notes_of_gathering(optimizer: Optimizer, num_shards: int) -> list[str]:
    """Return a warning if the optimizer cannot update shards."""
    cost = "each step gathers the gradients, and every worker keeps unsharded parameters and optimizer state"
    if num_shards > 1 and not optimizer.is_elementwise:
        return [f"algorithm/optimizer is not elementwise: {cost}"]
    return []


def notes_of_stages(optimizer: Optimizer, num_stages: int) -> list[str]:
    """Return a warning if the stages of a pipeline have to step together."""
    effect = "every stage gathers and updates the whole model in each step"
    return notes_of_coupling(optimizer, num_stages, effect)
