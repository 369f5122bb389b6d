"""The classes that have moved since a release stored their names, in manifests, YAML files and pickles."""

from collections.abc import Sequence
from typing import Any

from twinclock_imports.users_modules import find_users_module, has_our_module

# Today's name of a whole module, or of one class. When a name on the right moves again, change its row too.
RENAMED = {
    "algorithms.common.optimizers": "algorithms.parts.optimizers.built_in",
    "algorithms.common.schedules": "algorithms.parts.optimizers.schedules",
    "algorithms.common.torch_optimizers": "algorithms.parts.optimizers.torch_optimizers",
    "algorithms.compression.compressor": "algorithms.parts.compression.compressor",
    "algorithms.compression.power_sgd": "algorithms.parts.compression.power_sgd",
    "algorithms.compression.quantization": "algorithms.parts.compression.quantization",
    "algorithms.compression.sparsification": "algorithms.parts.compression.sparsification",
    "algorithms.federation.availability": "algorithms.parts.federation.availability",
    "algorithms.federation.devices": "algorithms.parts.federation.devices",
    "algorithms.mixing.graphs": "algorithms.parts.mixing.graphs",
    "algorithms.pipelining.schedules": "algorithms.parts.pipeline.schedules",
    "algorithms.splitting.mesh": "algorithms.parts.split_models.mesh",
    "hardware.simulated.compute": "hardware.simulated.costs.compute",
    "hardware.simulated.devices.gpu": "hardware.simulated.costs.gpu.properties",
    "hardware.simulated.gpu": "hardware.simulated.costs.gpu.properties",
    "hardware.simulated.memory": "hardware.simulated.shared_memory.memory",
    "hardware.simulated.network.protocol.Gloo": "hardware.simulated.network.gloo.Gloo",
    "hardware.simulated.network.protocol.Nccl": "hardware.simulated.network.nccl.Nccl",
    "hardware.simulated.pricing.kernels": "hardware.simulated.costs.gpu.kernels",
    "harness.cli.ReportFailures": "harness.commands.run.callbacks.Report",
    "harness.command_line.callbacks.Report": "harness.commands.run.callbacks.Report",
    "harness.data": "harness.sampling.policies",
    "harness.local_data": "harness.sampling.local_policies",
    "harness.problems.built_in.convolutional.Head": "harness.problems.built_in.convolutional.PoolingHead",
    "harness.problems.convolutional": "harness.problems.built_in.convolutional",
    "harness.problems.convolutional.Head": "harness.problems.built_in.convolutional.PoolingHead",
    "harness.problems.custom.supervised": "harness.problems.users.custom.supervised",
    "harness.problems.huggingface.causal_lm": "harness.problems.users.huggingface.causal_lm",
    "harness.problems.imagenet": "harness.problems.built_in.imagenet",
    "harness.problems.least_squares": "harness.problems.built_in.least_squares",
    "harness.problems.llama": "harness.problems.built_in.llama",
    "harness.problems.logistic_regression": "harness.problems.built_in.logistic_regression",
    "harness.problems.matrix_completion": "harness.problems.built_in.matrix_completion",
    "harness.problems.mlp": "harness.problems.built_in.mlp",
    "harness.problems.sized": "harness.problems.built_in.sized",
    "harness.problems.svm": "harness.problems.built_in.svm",
    "harness.problems.table": "harness.problems.users.table.problem",
    "harness.problems.text": "harness.problems.built_in.text",
    "harness.report.Report": "harness.commands.run.callbacks.Report",
    "harness.runner.setup.Settings": "harness.runner.settings.Settings",
    "harness.samples.local_policies": "harness.sampling.local_policies",
    "harness.samples.policies": "harness.sampling.policies",
    "harness.samples.splits": "harness.sampling.splits",
    "harness.samples.streaming": "harness.sampling.streaming",
    "harness.setup.Settings": "harness.runner.settings.Settings",
    "harness.splits": "harness.sampling.splits",
    "harness.streaming": "harness.sampling.streaming",
    "harness.tracking": "harness.records.tracking",
}


def find_current_name(path: str, folders: Sequence[str] = ()) -> str:
    """Return today's dotted name of a class. A user's module keeps its name, even if one of ours once had it.

    Args:
        folders: the folders with the user's modules that are not yet on `sys.path`.

    >>> find_current_name("harness.data.Partitioned"), find_current_name("torch.optim.SGD")
    ('harness.sampling.policies.Partitioned', 'torch.optim.SGD')
    """
    module, _, name = path.rpartition(".")
    if path not in RENAMED and module not in RENAMED:
        return path
    if not has_our_module(path) and find_users_module(path, folders):
        return path
    return RENAMED.get(path) or f"{RENAMED[module]}.{name}"


def rename_classes_(node: Any) -> None:
    """Give each `_target_` in a nesting of dicts and lists today's name."""
    if isinstance(node, list):
        for child in node:
            rename_classes_(child)
    elif isinstance(node, dict):
        if isinstance(node.get("_target_"), str):
            node["_target_"] = find_current_name(node["_target_"])
        for child in node.values():
            rename_classes_(child)
