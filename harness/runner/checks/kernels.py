"""Checks that the hardware runs the native kernel that a run needs, and says why a run has none."""

from dataclasses import replace
from typing import Any

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.errors import UserError
from harness.problems.recipe import Recipe
from harness.runner.checks import Findings
from harness.runner.checks.algorithm import ask_algorithm
from harness.runner.setup import Setup
from harness.settings.options import names_of

KERNELS = ("rows", "samples")  # the values of `Algorithm.takes` for algorithms with native kernels
USUAL_BATCH = 32  # the batch to suggest for a problem whose own minibatches have one sample


def name_kernel_obstacle(setup: Setup) -> str:
    """Return what rules out a native kernel at a batch size of 1, such as "with algorithm.autocast=bfloat16"."""
    algorithm = setup.algorithm
    if isinstance(algorithm, GradientAlgorithm):
        settings = {"max_grad_norm": algorithm.max_grad_norm, "autocast": algorithm.autocast}
        causes = [f"algorithm.{name}={value}" for name, value in settings.items() if value is not None]
        kernel_settings: dict[str, Any] = dict.fromkeys(settings, None)  # a kernel needs both to be off
        optimizer = vars(algorithm).get("optimizer")
        if optimizer is not None and not optimizer.is_plain:
            causes.append("an algorithm/optimizer other than plain SGD")
            kernel_settings["optimizer"] = PlainSGD(weight_decay=0.0)
        if causes and replace(algorithm, **kernel_settings).releases_gil(setup.problem):  # without them it has a kernel
            return f"with {' and '.join(causes)}"
    return f"for problem={setup.choices['problem']}"


def check_gpus(setup: Setup) -> list[str]:
    """Refuse GPUs for an algorithm that exists only as a native kernel."""
    instead = setup.algorithm.instead_on_gpus
    if instead and setup.hardware.has_gpus and not setup.hardware.runs_kernels:
        cause = f"algorithm={setup.choices['algorithm']} exists only for CPUs, as a native kernel"
        cpus = "cpu" if setup.hardware.kind == "real" else "sim_cpu"
        fix = f"use algorithm={instead}, the nearest one on GPUs, or hardware={cpus}"
        raise UserError(f"{cause}, which hardware={setup.choices['hardware']} does not run: {fix}")
    return []


def _needs_autograd(setup: Setup) -> bool:
    """Return whether these GPUs must use autograd in place of the native kernel that the algorithm would run."""
    on_gpus = setup.hardware.has_gpus and not setup.hardware.runs_kernels
    is_native = setup.algorithm.releases_gil  # whether the algorithm runs a native kernel on a problem
    return on_gpus and is_native(setup.problem) and not is_native(setup.problem.without_kernel())


def check_kernel(setup: Setup) -> list[str]:
    """Refuse hardware that does not run the native kernel which the algorithm has chosen."""
    if not setup.algorithm.releases_gil(setup.problem) or setup.hardware.runs_kernels or _needs_autograd(setup):
        return []
    cause = f"algorithm={setup.choices['algorithm']} with algorithm.batch_size=1 runs the problem's native kernel"
    hardware = f"hardware={setup.choices['hardware']}"
    simd_level = setup.hardware.known_settings.simd
    if simd_level is None:
        instead = f"hardware={names_of('hardware', lambda option: option.runs_kernels)}"
    else:
        hardware += f" with hardware.simd={simd_level}"
        instead = "hardware.simd=null"
    raise UserError(f"{cause}, which {hardware} does not run: set algorithm.batch_size above 1, or use {instead}")


def check_rows(setup: Setup) -> list[str]:
    """Refuse a data policy that copies or reorders the rows of a native kernel's data, if they cannot be moved."""
    data = setup.data
    if not data.moves_rows:
        return []
    setting = f"data={setup.choices['data']}" if data.per_node else "data.order=permuted"
    instead = "data=partitioned" if data.per_node else "data.order=index"
    if reason := _explain_unmovable_rows(setup):
        raise UserError(f"{setting} moves the rows of a native kernel, and {reason}: use {instead}")
    if not setup.hardware.shares_memory:
        lacks = f"needs memory that all workers share, which hardware={setup.choices['hardware']} does not have"
        suitable = names_of("hardware", lambda option: option.shares_memory and option.runs_kernels)
        raise UserError(f"{setting} {lacks}: use {instead}, or hardware={suitable}")
    return []


def _explain_unmovable_rows(setup: Setup) -> str:
    """Return why a run has no native kernel, or none whose rows of data can be moved; "" if they can be moved."""
    algorithm = setup.algorithm
    problem = setup.problem
    name = f"algorithm={setup.choices['algorithm']}"
    if _needs_autograd(setup):
        return "GPUs run none"
    if not algorithm.releases_gil(problem):
        if algorithm.takes in KERNELS and algorithm.batch_size != 1:
            return f"{name} runs one only with algorithm.batch_size=1, got {algorithm.batch_size}"
        return f"{name} has none" + (f" {name_kernel_obstacle(setup)}" if algorithm.takes in KERNELS else "")
    if algorithm.takes != "rows":
        return f"{name} keeps a value for each sample, which cannot be moved with its row"
    kernel = problem.kernel
    has_rows = kernel is not None and kernel.row_data is not None
    return "" if has_rows else f"the kernel of problem={setup.choices['problem']} reads no rows that could be moved"


def warn_about_kernels(setup: Setup) -> list[str]:
    """Return a warning if single samples are trained without a native kernel."""
    algorithm = setup.algorithm
    if algorithm.takes not in KERNELS or algorithm.batch_size != 1:
        return []
    faster = _suggest_minibatches(setup)
    if setup.hardware.has_gpus:
        return [f"algorithm.batch_size=1 is slow on GPUs, where autograd takes a step for each sample: try {faster}"]
    if algorithm.releases_gil(setup.problem):
        return []
    lacks = f"algorithm={setup.choices['algorithm']} has no native kernel {name_kernel_obstacle(setup)}"
    return [f"{lacks}, so torch's autograd takes a step for each sample, hundreds of times slower: try {faster}"]


def _suggest_minibatches(setup: Setup) -> str:
    """Return the overrides for the problem's minibatches, and for plain SGD without a recipe also for their rate."""
    problem = setup.problem
    if problem.minibatch_size == 1:
        return f"algorithm.batch_size={USUAL_BATCH}"
    batch = f"algorithm.batch_size={problem.minibatch_size}"
    is_sgd = type(setup.algorithm.known_settings.optimizer) is PlainSGD
    if not is_sgd or isinstance(problem.recipe, Recipe):
        return batch
    return f"{batch} algorithm.learning_rate={problem.minibatch_learning_rate:g}"


def fall_back_to_autograd(setup: Setup) -> Findings:
    """Take the native kernel out of a run on GPUs that cannot run it, and ask the algorithm again."""
    if not _needs_autograd(setup):
        return []
    setup = replace(setup, problem=setup.problem.without_kernel())
    return [setup, *ask_algorithm(setup)]
