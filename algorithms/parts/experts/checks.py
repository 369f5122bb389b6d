"""Checks that a model's experts can be divided among workers."""

from math import gcd

from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from harness.errors import Unfit, UserError
from harness.problems.base import Problem
from harness.problems.experts.modules import experts_in
from harness.problems.outline import shapes_of


def check_experts(problem: Problem, size: int, names: SettingNames = ALGORITHM_NAMES) -> None:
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
