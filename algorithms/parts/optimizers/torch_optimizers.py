"""Builds any `torch.optim.Optimizer` from its import path, and Muon with AdamW for the parameters that Muon skips.

Muon skips embeddings, a last linear layer with an output for each token, and the matrices that match `adamw_names`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pkgutil import resolve_name
from typing import Any, Literal, override

import torch
from torch import nn

from algorithms.parts.optimizers.bound import BoundOptimizer
from algorithms.parts.optimizers.built_in import Adam, Optimizer
from algorithms.parts.optimizers.parameter_groups import matches
from harness.errors import require
from harness.rules import BelowOne, Count, Positive, optional
from harness.signatures import read_signature

_ELEMENTWISE = ("ASGD", "Adadelta", "Adagrad", "Adam", "AdamW", "Adamax", "NAdam", "RAdam", "RMSprop", "Rprop", "SGD")


@dataclass(frozen=True)
class TorchOptimizer(Optimizer):
    """Any subclass of `torch.optim.Optimizer`, from torch, another package or the user's code.

    Args:
        name: the import path of the class, such as "torch.optim.RMSprop".
        options: the keyword arguments of the class, except `lr` and `weight_decay`.
        per_tensor: the user's promise that each parameter's update is independent of the other parameters; see
            coupling.py.
    """

    name: str
    options: dict[str, Any]
    per_tensor: bool = optional(False)

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = "must name a subclass of torch.optim.Optimizer, such as torch.optim.RMSprop"
        require(optimizer_class(self.name) is not None, "name", rule, self.name)
        for key, setting in (("lr", "algorithm.learning_rate"), ("weight_decay", "the optimizer's own weight_decay")):
            require(key not in self.options, "options", f"must not have {key}: set {setting}", self.options)

    @property
    @override
    def is_elementwise(self) -> bool:
        return optimizer_class(self.name) in [getattr(torch.optim, name) for name in _ELEMENTWISE]

    @property
    @override
    def is_linear(self) -> bool:
        return optimizer_class(self.name) is torch.optim.SGD

    @property
    @override
    def is_per_tensor(self) -> bool:
        per_tensor_classes = torch.optim.Adafactor, torch.optim.Muon, torch.optim.SparseAdam
        return self.is_elementwise or optimizer_class(self.name) in per_tensor_classes or self.per_tensor

    @override
    def over(self, parameters: Sequence[nn.Parameter], learning_rate: float) -> torch.optim.Optimizer:
        kind = optimizer_class(self.name)
        # YAML has only lists, where optimizers take tuples such as `betas`.
        options = {key: tuple(value) if isinstance(value, list) else value for key, value in self.options.items()}
        if self.weight_decay or "weight_decay" in read_signature(kind).parameters:  # some classes take none
            options["weight_decay"] = self.weight_decay
        return kind(parameters, lr=learning_rate, **options)


@dataclass(frozen=True)
class Muon(Optimizer):
    """`torch.optim.Muon` for the matrices of hidden layers, AdamW for all other parameters (Jordan et al., 2024).

    Args:
        momentum: the decay of Muon's average of gradients.
        nesterov: whether Muon uses Nesterov momentum.
        ns_steps: the number of Newton-Schulz iterations that orthogonalise an update, in bfloat16.
        adjust_lr_fn: how the learning rate of a matrix depends on its shape; see `torch.optim.Muon`.
        adamw_names: name patterns of the matrices that AdamW updates, such as embeddings and the output layer.
        beta1: the decay of AdamW's first moment.
        beta2: the decay of AdamW's second moment.
        epsilon: a constant that is added to the square root of AdamW's second moment.
    """

    momentum: BelowOne
    nesterov: bool
    ns_steps: Count
    adjust_lr_fn: Literal["original", "match_rms_adamw"]
    adamw_names: list[str]
    beta1: BelowOne
    beta2: BelowOne
    epsilon: Positive

    @property
    @override
    def is_per_tensor(self) -> bool:
        return type(self).over is Muon.over  # false if a subclass overrides `over`

    @override
    def over(self, parameters: Sequence[nn.Parameter], learning_rate: float) -> torch.optim.Optimizer:
        options = {key: getattr(self, key) for key in ("momentum", "nesterov", "ns_steps", "adjust_lr_fn")}
        return torch.optim.Muon(parameters, learning_rate, self.weight_decay, **options)

    @override
    def bind(
        self,
        parameters: Mapping[str, nn.Parameter],
        learning_rate: float,
        shapes: Mapping[str, torch.Size] | None = None,
    ) -> BoundOptimizer:
        matrices = {name: parameter for name, parameter in parameters.items() if parameter.ndim == 2}
        hidden = {name: matrix for name, matrix in matrices.items() if not matches(name, self.adamw_names)}
        others = {name: parameter for name, parameter in parameters.items() if name not in hidden}
        adamw = Adam(self.weight_decay, self.beta1, self.beta2, self.epsilon, decoupled=True, groups=self.groups)
        bound_muon = super().bind(hidden, learning_rate, shapes)
        optimizers = [*bound_muon.optimizers, *adamw.bind(others, learning_rate, shapes).optimizers]
        return BoundOptimizer(optimizers, float(learning_rate) or 1.0, parameters)  # 0 becomes 1, as in `super().bind`


def settings_of(target: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return `TorchOptimizer` settings for YAML whose `_target_` is a torch optimizer; otherwise an empty dict."""
    kind = optimizer_class(target)
    if kind is None:
        return {}
    default = getattr(read_signature(kind).parameters.get("weight_decay"), "default", 0.0)  # of torch's class
    # These arguments become fields of `TorchOptimizer`. All others, except Hydra's keys, are options of torch's class.
    fields: dict[str, Any] = {"weight_decay": default if isinstance(default, int | float) else 0.0, "groups": []}
    fields |= {key: arguments[key] for key in ("weight_decay", "groups", "per_tensor") if key in arguments}
    options = {key: value for key, value in arguments.items() if key not in (*fields, "_target_", "_partial_")}
    return {"name": target, "options": options} | fields


def optimizer_class(name: str) -> Any:
    """Return the subclass of `torch.optim.Optimizer` with this import path, or None if there is none."""
    try:
        target = resolve_name(name)
    except ImportError, AttributeError, ValueError:
        return None
    return target if isinstance(target, type) and issubclass(target, torch.optim.Optimizer) else None
