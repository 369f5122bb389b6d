"""A linear layer whose three matmuls take float8: for its output, and for the gradients of its input and its weight.

The layer saves its input in float8, as Transformer Engine does. Its weight is cast again in the backward pass, as in
torchao, unless the casts are kept for all passes of a step. Under tensor parallelism it overlaps the same collectives
as `overlap.py`.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor

from algorithms.parts.float8.inputs import Input, LastInput, Restorer
from algorithms.parts.float8.nodes import Deferred, Output, make_placeholder
from algorithms.parts.float8.operands import Operand, OperandExchange
from algorithms.parts.float8.recipes import E4M3, Cast, ScalingRecipe
from algorithms.parts.float8.scaled_mm import multiply_scaled
from algorithms.parts.tensor_parallel.activations import TensorGroup
from algorithms.parts.tensor_parallel.overlap import run_after


class Float8Weight:
    """A parameter of a module, with the matmuls that it takes part in.

    Args:
        is_transposed: whether the parameter's shape is (..., inputs, outputs).
        last: the cache by which layers with the same input share its cast.

    Attributes:
        kept: the cached casts for the forward and the backward pass, if a step caches them.
        scale: the parameter's scale, if FSDP gathers the parameter in float8.
    """

    def __init__(self, module: Any, name: str, is_transposed: bool, recipe: ScalingRecipe, last: LastInput) -> None:
        self.module = module
        self.name = name
        self.is_transposed = is_transposed
        self.recipe = recipe
        self.last = last
        self.kept: tuple[Cast, Cast] | None = None
        self.scale: Tensor | None = None

    @property
    def parameter(self) -> Tensor:
        """The module's current parameter."""
        return getattr(self.module, self.name)

    def keep_casts(self) -> None:
        """Cast the weight once for all passes until `kept` is set to None."""
        values = self.parameter.detach()
        first = self.cast(values, False)
        self.kept = first, first.transposed() if self.recipe.is_tensorwise else self.cast(values, True)

    def cast(self, values: Tensor, for_backward: bool) -> Cast:
        """Return the weight in float8, with shape (outputs, inputs), or transposed for the backward pass."""
        if self.kept is not None:
            return self.kept[for_backward]
        matrix = values.mT if for_backward != self.is_transposed else values
        if self.scale is not None and values.dtype == E4M3:
            return Cast(matrix.contiguous(), self.scale)
        return self.recipe.cast_weight(matrix)

    def linear(self, x: Tensor) -> Tensor:
        """Compute the `forward` of an unsplit linear layer in float8."""
        return self._add_bias(self.times(x))

    def column(self, group: TensorGroup, x: Tensor) -> Tensor:
        """Compute `column_parallel_linear` in float8."""
        return self._add_bias(_LayerCall(self, self.last.of(self.recipe, x, group, id(self))).output())

    def row(self, group: TensorGroup, x: Tensor) -> Tensor:
        """Compute `row_parallel_linear` in float8."""
        group.forget()  # frees the inputs that the group has cached for column-parallel layers
        if not group.sequence_parallel:
            return self._add_bias(group.leave(self.times(x)))
        exchange = OperandExchange(self.recipe, group, (len(x), x.shape[1] // group.size, *x.shape[2:]))
        return self._add_bias(_LayerCall(self, Input(self.recipe, x, None), exchange=exchange).output())

    def times(self, x: Tensor, ends: Tensor | None = None) -> Tensor:
        """Return the matmul of an input with this weight. For experts, `ends` has the end offset of each one's rows."""
        return _LayerCall(self, self.last.of(self.recipe, x, None, id(self)), ends).output()

    def _add_bias(self, y: Tensor) -> Tensor:
        return y if self.module.bias is None else y + self.module.bias.to(y.dtype)


class _LayerCall:
    """One call of a float8 layer. It lives until the backward pass, so it drops its activations in `output`.

    Args:
        exchange: sums the output of a row-parallel layer with sequence parallelism.
    """

    def __init__(
        self,
        weight: Float8Weight,
        layer_input: Input,
        ends: Tensor | None = None,
        exchange: OperandExchange | None = None,
    ) -> None:
        self._weight = weight
        self._given = [layer_input]  # a list, so that `output` can drop the input
        self._ends = ends
        self._exchange = exchange
        self._shape = layer_input.tensor.shape
        self._dtype = layer_input.tensor.dtype
        is_recorded = torch.is_grad_enabled()
        self._for_input = is_recorded and layer_input.tensor.requires_grad  # whether the input needs a gradient
        self._for_weight = is_recorded and weight.parameter.requires_grad  # whether the weight needs one
        self._gradients: dict[str, Operand] = {}  # the output's gradient, for each of the two autograd nodes

    def output(self) -> Tensor:
        """Run the forward pass, with one autograd node for each gradient that is needed (`nodes.py`)."""
        layer_input = self._given.pop()
        parameter = self._weight.parameter
        exchange = self._exchange
        rows = exchange.own if exchange else self._shape[:-1]  # the output's shape without its features
        width = parameter.shape[-1 if self._weight.is_transposed else -2]
        placeholder = make_placeholder(layer_input.tensor, (*rows, width))
        saved: tuple[Tensor, ...] = ()
        restorer = layer_input.restorer
        input_node = None
        weight_node = None
        if self._for_weight:
            saved = tuple(layer_input.saved())
            restorer.weights += 1  # one more weight gradient will need the input
            compute_gradient = partial(self._compute_weight_gradient, restorer)
            weight_node = Deferred.apply(parameter, placeholder, compute_gradient, saved)
            if layer_input.overlaps:
                run_after(weight_node, layer_input.tensor, 1)  # it runs while the input's gradient is being summed
        if self._for_input:
            needed = (parameter.detach(), *saved) if restorer.gathers else (parameter.detach(),)
            compute_gradient = partial(self._compute_input_gradient, restorer)
            input_node = Deferred.apply(layer_input.tensor, placeholder, compute_gradient, needed)
        compute_output = partial(self._forward, layer_input.operand, placeholder.shape)
        return Output.apply(input_node, weight_node, compute_output, self._receive)

    def _forward(self, operand: Operand, shape: Sequence[int]) -> Tensor:
        """Return the matmul of the input and the weight. With an exchange, sum it over ranks piece by piece."""
        multiply = partial(self._multiply, right=self._weight.cast(self._weight.parameter.detach(), False))
        exchange = self._exchange
        if exchange is None:
            return operand.times(multiply).view(shape)
        whole = operand.piece(0)
        count = exchange.num_pieces
        return exchange.finish_sum(exchange.begin_sum(multiply(whole.piece(number, count)) for number in range(count)))

    def _receive(self, gradient: Tensor) -> None:
        """Keep the output's gradient, as a float8 operand, for the nodes of the input and of the weight."""
        recipe = self._weight.recipe
        dtype = self._weight.recipe.gradient_dtype
        if self._exchange:
            operand = self._exchange.gathered(self._exchange.packed(gradient, dtype), dtype)
        else:
            operand = Operand(recipe, dtype, gradient.reshape(-1, gradient.shape[-1]))
            if self._for_weight:
                operand.transposed()  # cast before any matmul, so that one fused kernel writes both casts
        nodes = {"input": self._for_input, "weight": self._for_weight}
        self._gradients = {name: operand for name, exists in nodes.items() if exists}

    def _compute_input_gradient(self, restorer: Restorer, _: Tensor, weight: Tensor, *saved: Tensor) -> Tensor:
        restorer.begin(saved)  # an all-gather of the input, for the weight's gradient, overlaps this matmul
        multiply = partial(self._multiply, right=self._weight.cast(weight, True))
        return self._gradients.pop("input").times(multiply).view(self._shape)

    def _compute_weight_gradient(self, restorer: Restorer, _: Tensor, *saved: Tensor) -> Tensor:
        gradient = self._gradients.pop("weight").transposed()
        inputs = restorer.transposed(saved)
        return self._multiply(inputs, gradient) if self._weight.is_transposed else self._multiply(gradient, inputs)

    def _multiply(self, left: Cast, right: Cast) -> Tensor:
        return multiply_scaled(left, right, self._weight.recipe.block, self._dtype, self._ends)
