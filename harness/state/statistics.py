"""Says which buffers are *statistics*: averages over batches, which can be pooled over workers (`buffers.py`).

They are the running means and variances of torch's norm layers, and the buffers that `problem.pooled_buffers` lists.
The listed ones are marked on their modules, so that any part of a model knows its own, under any wrapper.
"""

import re
from collections.abc import Mapping, Sequence

from torch import nn

from harness.environment.torch_private import _BatchNorm
from harness.errors import require

# The name of each statistic. A variance has the name of its mean as its value, and any other statistic has "".
type StatisticNames = Mapping[str, str]

_MARK = "_twinclock_statistics"  # the attribute of a module that has its `StatisticNames`
_OF_NORM_LAYERS: StatisticNames = {"running_mean": "", "running_var": "running_mean"}
_NORM_LAYERS = (_BatchNorm, nn.InstanceNorm1d, nn.InstanceNorm2d, nn.InstanceNorm3d)
_SCRIPTED_NORM = re.compile(r"(Batch|Instance)Norm[123]d")  # TorchScript keeps only the name of a module's class


def mark_statistics_(model: nn.Module, listed: Sequence[str | Sequence[str]]) -> None:
    """Mark the statistics that `problem.pooled_buffers` lists.

    Args:
        listed: names, and pairs of the names of a mean and its variance. A name may be the end of a dotted name.

    Raises:
        UserError: if an entry names no buffer.
    """
    for entry in listed:
        names = [entry] if isinstance(entry, str) else list(entry)
        require(len(names) in (1, 2), "problem.pooled_buffers", "must list names, or pairs [mean, variance]", entry)
        keys = [name.rpartition(".")[2] for name in names]
        owners = [module for path, module in model.named_modules() if _has_tensors(module, path, names)]
        rule = "must name buffers of the model, and both of a pair in one module"
        require(bool(owners), "problem.pooled_buffers", rule, entry)
        for module in owners:
            vars(module).setdefault(_MARK, {}).update(zip(keys, ["", keys[0]], strict=False))


def find_statistics(model: nn.Module) -> dict[str, str]:
    """Return the `StatisticNames` of a model.

    >>> find_statistics(nn.Sequential(nn.BatchNorm1d(3)))
    {'0.running_mean': '', '0.running_var': '0.running_mean'}
    """
    statistics = {}
    for path, module in model.named_modules(remove_duplicate=False):
        prefix = f"{path}." if path else ""
        names = {**(_OF_NORM_LAYERS if _tracks_statistics(module) else {}), **vars(module).get(_MARK, {})}
        for name, mean in names.items():
            statistics[prefix + name] = prefix + mean if mean else ""
    return statistics


def _has_tensors(module: nn.Module, path: str, names: Sequence[str]) -> bool:
    """Return whether each name is the end of the dotted name of one of a module's own buffers or frozen parameters."""
    frozen = [key for key, weight in module.named_parameters(recurse=False) if not weight.requires_grad]
    dotted_names = [f".{path}.{key}" for key in (*dict(module._buffers.items()), *frozen)]
    return all(any(dotted.endswith(f".{name}") for dotted in dotted_names) for name in names)


def _tracks_statistics(module: nn.Module) -> bool:
    """Return whether a module is one of torch's norm layers, perhaps in TorchScript, and has running statistics."""
    is_scripted_norm = _SCRIPTED_NORM.fullmatch(getattr(module, "original_name", "")) is not None
    return (isinstance(module, _NORM_LAYERS) or is_scripted_norm) and getattr(module, "running_mean", None) is not None
