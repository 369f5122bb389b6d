"""Finds the parts of a Hugging Face decoder by the module names that each model family uses."""

from typing import Any, NamedTuple

import torch
from torch import nn

_EMBEDDINGS = ("embed_tokens", "wte", "embed_in")
_BLOCKS = ("layers", "h")
_HEADS = ("lm_head", "embed_out")
_NORMS = "norm", "ln_f", "final_layernorm", "final_layer_norm"


class DecoderNames(NamedTuple):
    """The names of a decoder's modules in `named_modules()`. `base` is the parent of all but the head."""

    base: str
    embedding: str
    blocks: list[str]
    norm: str
    head: str

    @property
    def in_order(self) -> list[str]:
        """The modules from the embedding to the head."""
        return [self.embedding, *self.blocks, self.norm, self.head]


def decoder_names(model: nn.Module) -> DecoderNames | None:
    """Return the parts of a decoder, also inside peft's wrapper or beside a vision tower; None for other models."""
    head = ""  # the head belongs to an outer module, which the loop visits before the parent of the other parts
    for name, module in model.named_modules() if hasattr(model, "base_model") else ():  # only Hugging Face's models
        head = head or _find_child_name(name, module, _HEADS)
        embedding, blocks, norm = (_find_child_name(name, module, keys) for keys in (_EMBEDDINGS, _BLOCKS, _NORMS))
        if head and embedding and blocks and norm:
            block_names = [f"{blocks}.{key}" for key in model.get_submodule(blocks)._modules]
            return DecoderNames(name, embedding, block_names, norm, head)
    return None


def list_layer_configs(config: Any) -> list[Any]:
    """Return the configuration of each layer if they differ, as Gemma 4's heads do; else only the given one."""
    return list(config.per_layer_config) if getattr(config, "is_heterogeneous", False) else [config]


def list_layer_values(config: Any, key: str) -> list[Any]:
    """Return the different values that the layers have for a setting, without None and 0."""
    return list(dict.fromkeys(filter(None, (getattr(layer, key, None) for layer in list_layer_configs(config)))))


def _find_child_name(name: str, module: nn.Module, keys: tuple[str, ...]) -> str:
    """Return the full name of the first of `keys` that is a child of the module called `name`; "" if none is."""
    return next((f"{name}.{key}".lstrip(".") for key in keys if key in module._modules), "")


class Rescaling(nn.Module):
    """A decoder's rescaling of its logits: Cohere multiplies them, Granite divides, and Gemma 2 caps them.

    Args:
        config: the configuration of the text model; None for a model that does not rescale its logits.
    """

    def __init__(self, config: Any = None) -> None:
        super().__init__()
        keys = "logit_scale", "logits_scaling", "final_logit_softcapping"
        self.factor, self.divisor, self.cap = (getattr(config, key, None) for key in keys)

    @property
    def is_identity(self) -> bool:
        """Whether the logits stay as they are."""
        return self.factor is None and self.divisor is None and self.cap is None

    def forward(self, logits: torch.Tensor) -> torch.Tensor:
        """Rescale logits of shape (batch, context, vocabulary). The 2-D losses of `chunked_head.py` pass unchanged."""
        return logits if logits.dim() == 2 else self.rescaled(logits)

    def rescaled(self, logits: torch.Tensor) -> torch.Tensor:
        """Return the rescaled logits, of any shape."""
        logits = logits if self.factor is None else logits * self.factor
        logits = logits if self.divisor is None else logits / self.divisor
        return logits if self.cap is None else torch.tanh(logits / self.cap) * self.cap

    def backward_(self, gradient: torch.Tensor, rescaled: torch.Tensor) -> torch.Tensor:
        """Turn the gradient of the rescaled logits into the gradient of the head's outputs, in place."""
        if self.cap is not None:
            gradient *= 1 - (rescaled / self.cap).square()
        if self.factor is not None or self.divisor is not None:
            gradient *= (self.factor or 1.0) / (self.divisor or 1.0)
        return gradient
