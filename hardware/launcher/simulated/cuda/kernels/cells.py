"""The fused cells of LSTM and GRU, as formulas."""

import torch
from torch import Tensor

from hardware.launcher.simulated.timing.notes import note

_STEPWISE = "nn.LSTM and nn.GRU were timed step by step, as without cuDNN, which makes them much faster on a GPU"


def _add_bias(gates: Tensor, bias: Tensor | None) -> Tensor:
    return gates if bias is None else gates + bias


def lstm_cell(
    input_gates: Tensor, hidden_gates: Tensor, cell: Tensor, input_bias: Tensor | None, hidden_bias: Tensor | None
) -> tuple[Tensor, Tensor, Tensor]:
    """Return the next hidden state, the next cell and the gates, as the backward pass needs them."""
    note(_STEPWISE)
    gates = _add_bias(hidden_gates, hidden_bias) + _add_bias(input_gates, input_bias)
    input_gate, forget, update, output_gate = gates.chunk(4, 1)
    input_gate = input_gate.sigmoid()
    forget = forget.sigmoid()
    update = update.tanh()
    output_gate = output_gate.sigmoid()
    next_cell = forget * cell + input_gate * update
    return output_gate * next_cell.tanh(), next_cell, torch.cat([input_gate, forget, update, output_gate], 1)


def lstm_cell_backward(
    grad_hidden: Tensor | None,
    grad_following: Tensor | None,
    cell: Tensor,
    following: Tensor,
    gates: Tensor,
    has_bias: bool,
) -> tuple[Tensor | None, Tensor | None, Tensor | None]:
    """Return the gradients of the gates, the cell and the bias. `following` is the next cell of the forward pass."""
    input_gate, forget, update, output_gate = gates.chunk(4, 1)
    grad_hidden = torch.zeros_like(cell) if grad_hidden is None else grad_hidden
    grad_following = torch.zeros_like(cell) if grad_following is None else grad_following
    cell_tanh = following.tanh()
    grad_cell = grad_hidden * output_gate * (1 - cell_tanh**2) + grad_following
    grad_gates = torch.cat(
        [
            grad_cell * update * input_gate * (1 - input_gate),
            grad_cell * cell * forget * (1 - forget),
            grad_cell * input_gate * (1 - update**2),
            grad_hidden * cell_tanh * output_gate * (1 - output_gate),
        ],
        1,
    )
    return grad_gates, grad_cell * forget, grad_gates.sum(0) if has_bias else None


def gru_cell(
    input_gates: Tensor, hidden_gates: Tensor, hidden: Tensor, input_bias: Tensor | None, hidden_bias: Tensor | None
) -> tuple[Tensor, Tensor]:
    """Return the next hidden state, and the five tensors that the backward pass gets as `kept`, side by side."""
    note(_STEPWISE)
    from_input = _add_bias(input_gates, input_bias).chunk(3, 1)
    from_hidden = _add_bias(hidden_gates, hidden_bias).chunk(3, 1)
    reset = (from_hidden[0] + from_input[0]).sigmoid()
    keep = (from_hidden[1] + from_input[1]).sigmoid()
    update = (from_input[2] + from_hidden[2] * reset).tanh()
    return (hidden - update) * keep + update, torch.cat([reset, keep, update, hidden, from_hidden[2]], 1)


def gru_cell_backward(
    grad: Tensor, kept: Tensor, has_bias: bool
) -> tuple[Tensor, Tensor, Tensor, Tensor | None, Tensor | None]:
    """Return the gradients of the gates from the input and from the hidden state, of that state, and of both biases."""
    reset, keep, update, hidden, from_hidden = kept.chunk(5, 1)
    grad_update = grad * (1 - keep) * (1 - update**2)
    grad_keep = grad * (hidden - update) * keep * (1 - keep)
    grad_reset = grad_update * from_hidden * reset * (1 - reset)
    grad_input = torch.cat([grad_reset, grad_keep, grad_update], 1)
    grad_hidden = torch.cat([grad_reset, grad_keep, grad_update * reset], 1)
    input_bias, hidden_bias = (grad_input.sum(0), grad_hidden.sum(0)) if has_bias else (None, None)
    return grad_input, grad_hidden, grad * keep, input_bias, hidden_bias
