"""A model's weights in a safetensors file, under the names of its `state_dict`."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError, safe_open
from safetensors.torch import save_file
from torch import nn

from harness.errors import UserError

FILE = "model.safetensors"
_BASE = "base_layer."  # what peft inserts into the names of a layer that it wraps


def save_weights(model: nn.Module, folder: Path) -> None:
    """Write `FILE` into a folder, for `model.load_state_dict(safetensors.torch.load_file(...))`.

    A model of transformers writes itself, with its configuration, for `from_pretrained`. Its LoRA adapters are merged
    into its weights, in place.

    Raises:
        OSError: if a file cannot be written.
    """
    try:
        if _is_of_transformers(model):
            _save_pretrained(model, folder)
        else:
            save_file(_separate(model.state_dict()), folder / FILE, {"format": "pt"})
    except SafetensorError as error:
        raise OSError(0, str(error)) from error


def load_weights_(model: nn.Module, path: Path, field: str = "weights.load") -> None:
    """Copy the weights of a file into a model, one tensor at a time. A tied tensor needs only one of its names.

    LoRA adapters that the file lacks keep their initial values, with which they change nothing.

    Args:
        field: the setting that names the file, for errors.

    Raises:
        UserError: if the file cannot be read, or does not fit the model.
    """
    tensors = {name: each for name, each in model.state_dict(keep_vars=True).items() if _is_dense(each)}
    with _opened(path, field) as file:
        names = set(file.keys())
        tensors = {name if name in names else name.replace(_BASE, ""): each for name, each in tensors.items()}
        found = {id(each) for name, each in tensors.items() if name in names}
        missing = [name for name, each in tensors.items() if id(each) not in found and ".lora_" not in name]
        wrong = [f"lacks {name}" for name in missing]
        wrong += [f"has {name}, which the model lacks" for name in sorted(names - tensors.keys())]
        for name in sorted(names & tensors.keys()):
            if (shape := tuple(file.get_slice(name).get_shape())) != (own := tuple(tensors[name].shape)):
                wrong.append(f"has {name} of shape {shape}, and the model needs {own}")
        if wrong:
            fix = "use problem.model=FOLDER" if _is_of_transformers(model) else "choose the problem that wrote it"
            more = f" (and {len(wrong) - 1} more differences)" * (len(wrong) > 1)
            raise UserError(f"{field}={path} {wrong[0]}{more}: {fix}")
        with torch.no_grad():
            for name in names:
                tensors[name].copy_(file.get_tensor(name))


@contextmanager
def _opened(path: Path, field: str) -> Iterator[Any]:
    try:
        file = safe_open(path, "pt")
    except (OSError, SafetensorError) as error:
        reason = error if path.exists() else "there is no such file"
        raise UserError(f"{field}={path} cannot be read ({reason}): name a {FILE}, or the folder of its run") from error
    with file:
        yield file


def _is_dense(value: object) -> bool:
    """Return whether safetensors can hold a value; it has no sparse tensors and no other objects."""
    return isinstance(value, torch.Tensor) and value.layout == torch.strided


def _separate(state: dict[str, Any]) -> dict[str, torch.Tensor]:
    """Return contiguous tensors that do not overlap. Each name of a tied tensor gets a copy."""
    tensors = {name: each.contiguous() for name, each in state.items() if _is_dense(each)}
    end, storages = 0, {}
    for name, tensor in sorted(tensors.items(), key=lambda item: item[1].data_ptr()):
        if tensor.data_ptr() < end:
            tensors[name] = tensor.clone()
        else:
            end = tensor.data_ptr() + tensor.nbytes
        storages[name] = _own_storage(tensors[name])
    return storages


def _own_storage(tensor: torch.Tensor) -> torch.Tensor:
    """Return the same memory as a storage of its own, since savers take views of one vector for tied weights."""
    if not tensor.numel() or not tensor.is_contiguous():
        return tensor
    raw = torch.from_numpy(tensor.detach().reshape(-1).view(torch.uint8).numpy())
    return raw.view(tensor.dtype).view(tensor.shape)


def _is_of_transformers(model: nn.Module) -> bool:
    return any(each.__name__ == "PreTrainedModel" for each in type(model).__mro__)


def _save_pretrained(model: Any, folder: Path) -> None:
    from transformers import logging  # noqa: PLC0415 - only models of this optional library come here

    for name, layer in [*model.named_modules()]:
        if hasattr(layer, "get_base_layer") and hasattr(layer, "merge"):
            layer.merge()
            model.set_submodule(name, layer.get_base_layer())
    for parameter in model.parameters():
        parameter.data = _own_storage(parameter.data)
    hook = logging.set_tqdm_hook(lambda _, args, options: logging.EmptyTqdm(*args, **options))
    try:
        model.save_pretrained(folder, max_shard_size=2**62)
    finally:
        logging.set_tqdm_hook(hook)
