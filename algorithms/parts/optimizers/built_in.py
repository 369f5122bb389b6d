"""The settings of optimizers, and wrappers that bind torch's optimizers to parameters.

    sgd       w <- w - eta * g                                        (Robbins and Monro 1951)
    momentum  v <- mu * v + g;  w <- w - eta * v, or with Nesterov's correction w <- w - eta * (g + mu * v)
              (Polyak 1964; Nesterov 1983, as Sutskever et al., ICML 2013, section 2)
    adam      Kingma and Ba, ICLR 2015, Algorithm 1; decoupled weight decay makes it AdamW (Loshchilov and Hutter, ICLR
              2019, Algorithm 2)

An algorithm applies an optimizer wherever its paper takes a step: on every worker, at a server, or on the average of
workers.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from dataclasses import KW_ONLY, dataclass
from typing import Annotated, Any, override

import torch
from torch import nn

from algorithms.flat import layout_behind
from algorithms.parts.optimizers.bound import BoundOptimizer
from algorithms.parts.optimizers.parameter_groups import check_group, torch_groups
from algorithms.parts.optimizers.scheduled_rate import ScheduledRate
from harness.errors import require
from harness.rules import BelowOne, Component, NonNegative, Positive, Within, optional
from harness.state.parameters import Slot


@dataclass(frozen=True)
class Optimizer(Component, ABC):
    """The settings of an optimizer. A subclass needs only `over`.

    Args:
        weight_decay: the L2 penalty: `weight_decay` times the weights is added to the gradient.
        groups: parameter groups with options of their own; see parameter_groups.py.
    """

    weight_decay: NonNegative
    _: KW_ONLY
    groups: list[dict[str, Any]] = optional([])

    def __post_init__(self) -> None:
        super().__post_init__()
        for group in self.groups:
            check_group(group)

    @property
    def is_elementwise(self) -> bool:
        """Whether each element is updated independently, so that the optimizer may get a flat vector or a shard."""
        return type(self).over in (PlainSGD.over, Momentum.over, Adam.over)  # false if a subclass overrides `over`

    @property
    def is_per_tensor(self) -> bool:
        """Whether each parameter is known to be updated independently, so that the optimizer may get a subset."""
        return self.is_elementwise

    @property
    def is_plain(self) -> bool:
        """Whether a step is exactly w <- w - eta * g, which is the step that native kernels implement."""
        return False

    @property
    def is_linear(self) -> bool:
        """Whether steps are known to be linear in the gradients, so that averaging gradients or models is the same."""
        return type(self).over in (PlainSGD.over, Momentum.over)

    @property
    def is_stateless(self) -> bool:
        """Whether the optimizer keeps nothing from step to step."""
        return False

    @abstractmethod
    def over(self, parameters: Sequence[nn.Parameter], learning_rate: float) -> torch.optim.Optimizer:
        """Build the torch optimizer. If `groups` is set, `parameters` is a list of torch's parameter groups."""

    def bind(
        self,
        parameters: Mapping[str, nn.Parameter],
        learning_rate: float,
        shapes: Mapping[str, torch.Size] | None = None,
    ) -> BoundOptimizer:
        """Build an optimizer for these parameters, sorted into their parameter groups.

        Args:
            parameters: the parameters or shards, by their names in the unsharded model. There may be none.
            shapes: the parameters' shapes in the unsharded model, if shards have a different number of dimensions.
        """
        shapes = shapes or {name: parameter.shape for name, parameter in parameters.items()}
        # Each group's factor is its rate divided by this one, so a warm-up's first rate of 0 is replaced by 1.
        learning_rate = float(learning_rate) or 1.0
        groups = torch_groups(self.groups, parameters, shapes, learning_rate)
        return BoundOptimizer([self.over(groups, learning_rate)] if groups else [], learning_rate, parameters)


def stand_ins(shapes: Mapping[str, torch.Size]) -> dict[str, nn.Parameter]:
    """Return parameters with these shapes, which take no memory."""
    return {name: nn.Parameter(torch.zeros(()).expand(shape)) for name, shape in shapes.items()}


@dataclass(frozen=True)
class PlainSGD(Optimizer):
    """Plain SGD: w <- w - eta * g."""

    @property
    @override
    def is_plain(self) -> bool:
        return self.weight_decay == 0 and not self.groups and self.is_elementwise

    @property
    @override
    def is_stateless(self) -> bool:
        return True

    @override
    def over(self, parameters: Sequence[nn.Parameter], learning_rate: float) -> torch.optim.Optimizer:
        return torch.optim.SGD(parameters, learning_rate, weight_decay=self.weight_decay)


@dataclass(frozen=True)
class Momentum(Optimizer):
    """SGD with momentum.

    Args:
        momentum: the momentum factor, mu. A negative one can offset the momentum that asynchrony adds (Mitliagkas et
            al., arXiv:1605.09774).
        nesterov: whether to use Nesterov momentum.
    """

    momentum: Annotated[float, Within(-1, 1, "()")]
    nesterov: bool

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = "must be > 0 with nesterov=true"
        require(self.momentum > 0 or not self.nesterov, "momentum", rule, self.momentum)

    @override
    def over(self, parameters: Sequence[nn.Parameter], learning_rate: float) -> torch.optim.Optimizer:
        # Torch's constructor refuses a negative momentum, but does not check the momentum inside a parameter group.
        params: list[Any] = list(parameters)
        if self.momentum < 0:
            groups = params if isinstance(params[0], dict) else [{"params": params}]
            params = [{"momentum": self.momentum} | group for group in groups]
        momentum = max(self.momentum, 0.0)
        return torch.optim.SGD(params, learning_rate, momentum, weight_decay=self.weight_decay, nesterov=self.nesterov)


@dataclass(frozen=True)
class Adam(Optimizer):
    """Adam or AdamW, which scale updates by running moments of the gradient.

    Args:
        beta1: the decay of the first moment.
        beta2: the decay of the second moment.
        epsilon: a constant that is added to the square root of the second moment.
        decoupled: whether weight decay acts on w itself (AdamW), not on the gradient.
    """

    beta1: BelowOne
    beta2: BelowOne
    epsilon: Positive
    decoupled: bool

    @override
    def over(self, parameters: Sequence[nn.Parameter], learning_rate: float) -> torch.optim.Optimizer:
        adam_class = torch.optim.AdamW if self.decoupled else torch.optim.Adam
        betas = (self.beta1, self.beta2)
        return adam_class(parameters, learning_rate, betas=betas, eps=self.epsilon, weight_decay=self.weight_decay)


class FlatOptimizer:
    """An optimizer bound to flat weights, in the fastest of three ways that gives plain PyTorch's result.

    - Plain SGD is a single `add_`. Torch's optimizer would take as long as half the backward pass of a small model.
    - An elementwise optimizer without groups gets the whole vector as one parameter.
    - Any other optimizer gets a view of each parameter. The first two ways need views too for skipping a parameter.

    Args:
        weights: the flat weights, shape (parameters,), which are updated in place.
        gradient: the flat gradient, shape (parameters,), which every step reads; the caller sets it to zero.
        learning_rate: the learning rate of the first step.
        layout: where each parameter lies in both vectors. It may be omitted if `flatten_` has returned the gradient.
    """

    def __init__(
        self,
        optimizer: Optimizer,
        weights: torch.Tensor,
        gradient: torch.Tensor,
        learning_rate: float,
        layout: Sequence[Slot] | None = None,
    ) -> None:
        self._optimizer = optimizer
        self._weights = weights
        self._gradient = gradient
        self._learning_rate = learning_rate
        self.first_learning_rate = float(learning_rate)
        self.layout = layout_behind(gradient) if layout is None else layout
        self._views: dict[str, tuple[nn.Parameter, torch.Tensor]] = {}  # (weights, gradient) by name
        self.is_plain = optimizer.is_plain
        self.bound = BoundOptimizer([], learning_rate)  # stays empty while plain SGD needs no torch optimizer
        if optimizer.groups or not optimizer.is_elementwise:
            self.bind_views()
        elif not self.is_plain:
            self._bind_vector()

    @property
    def state(self) -> Mapping[Any, Any]:
        """The optimizer state, by parameter."""
        return self.bound.state

    @property
    def has_views(self) -> bool:
        """Whether torch's optimizer has a view of each parameter, and not the whole vector."""
        return bool(self._views)

    def state_dict(self) -> dict[str, Any]:
        """Return the optimizer state, without the weights."""
        learning_rate = float(self._learning_rate)
        return {"learning_rate": learning_rate, "has_views": bool(self._views), "bound": self.bound.state_dict()}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore the result of `state_dict`."""
        if state["has_views"] and not self._views:
            self.bind_views()
        self._learning_rate = state["learning_rate"]
        self.bound.load_state_dict(state["bound"])

    def step(self, learning_rate: float | None = None, unused: Collection[str] = ()) -> None:
        """Update the weights.

        Args:
            learning_rate: the learning rate from this step on; None to keep the previous one.
            unused: the names of the parameters to skip, as torch skips parameters whose `grad` is None.
        """
        if learning_rate is not None:
            self._learning_rate = learning_rate
        # A torch scheduler may set more than the rate, such as a momentum. Plain SGD has just one parameter group.
        if self.is_plain and isinstance(learning_rate, ScheduledRate) and learning_rate.groups[-1].options:
            self.is_plain = False
            if not self._views:
                self.bind_views()
        if self.is_plain and not unused:
            self._weights.add_(self._gradient, alpha=-self._learning_rate)
            return
        if unused and not self._views:
            self.bind_views()
        for name, (parameter, gradient) in self._views.items():
            parameter.grad = None if name in unused else gradient
        self.bound.step(self._learning_rate)

    def bind_views(self) -> None:
        """Switch from one flat parameter to a view of each parameter, and split the optimizer state accordingly."""
        flat_state: dict[str, Any] = next(iter(self.state.values()), {})  # the state of the one flat parameter, if any
        parameters = {slot.name: nn.Parameter(slot.view(self._weights)) for slot in self.layout}
        self._views = {slot.name: (parameters[slot.name], slot.view(self._gradient)) for slot in self.layout}
        shapes = {slot.name: slot.shape for slot in self.layout}
        self.bound = self._optimizer.bind(parameters, self.first_learning_rate, shapes)
        for slot in self.layout:
            for key, value in flat_state.items():
                is_vector = isinstance(value, torch.Tensor) and value.shape == self._weights.shape
                slot_value = slot.view(value) if is_vector else deepcopy(value)  # moments are cut, step counts copied
                self.bound.optimizers[0].state[parameters[slot.name]][key] = slot_value

    def _bind_vector(self) -> None:
        """Give an elementwise optimizer all weights as one parameter."""
        parameter = nn.Parameter(self._weights)
        parameter.grad = self._gradient
        self.bound = self._optimizer.bind({"": parameter}, self._learning_rate)
