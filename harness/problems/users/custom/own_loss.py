"""`problem.loss=model`: the model gets the targets too, and returns its own loss, as Hugging Face models do.

The model gets the targets by name if samples are mappings, and otherwise after the inputs. `label` becomes `labels`, as
in transformers. The model returns a scalar, a tuple with a scalar, or an output with `loss`. Many transformers models
compute their loss in float32, so splits of a float64 model agree only up to float32's rounding.
"""

from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from harness.errors import UserError
from harness.signatures import read_signature

OWN = "model"


def own_loss(model: nn.Module, args: tuple, kwargs: dict[str, Any]) -> tuple[torch.Tensor, Any]:
    """Return the loss that a model computes, and its other outputs."""
    if "label" in kwargs and "label" not in read_signature(model.forward).parameters:
        kwargs = {"labels" if key == "label" else key: value for key, value in kwargs.items()}
    outputs = model(*args, **kwargs)
    if isinstance(outputs, tuple | list) and not hasattr(outputs, "loss"):
        tensors = [output for output in outputs if torch.is_tensor(output)]
        loss = next((tensor for tensor in tensors if tensor.dim() == 0), None)
        outputs = next((tensor for tensor in tensors if tensor.dim() > 0), None)
    else:
        loss = outputs.get("loss") if isinstance(outputs, Mapping) else getattr(outputs, "loss", outputs)
    if not (isinstance(loss, torch.Tensor) and loss.dim() == 0):
        arguments = ", ".join(kwargs) or "the parts of a sample"
        fix = "give the samples `labels`, let the model return a scalar or an output with `loss`, or name a loss"
        raise UserError(f"problem.loss={OWN}, and the model returns no loss for {arguments}: {fix}")
    return loss, outputs
