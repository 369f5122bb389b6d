"""Saves and merges the adapters of peft, such as LoRA, in peft's file format.

Adapters are saved next to their base model. A merged model is correct only if no adapted layer is tied to another, and
if its dtype has at least 32 bits: in 16 bits merging would round much of the training away.

`adapter_config.json` names the original base model. It names the saved base if that may differ from the original, as
with `problem.pretrained=false` and a user's own peft model. Only peft's classes load prompt tuning. A model with
several active adapters, or inside a user's module, is saved as its `state_dict`.
"""

import copy
import json
import warnings
from collections import Counter
from importlib import import_module
from pathlib import Path
from typing import Any

import torch
from torch import nn

from harness.errors import UserError
from harness.state.lazy_tensors import memory_of
from harness.state.pretrained import base_of, is_a, silence_transformers, uncompiled
from harness.state.tensor_files import write

CONFIG = "adapter_config.json"
FILE = "adapter_model.safetensors"
# Settings that the weights' shapes do not show.
_SCALING = ("peft_type", "r", "lora_alpha", "alpha_pattern", "use_rslora")
# Values of `init_lora_weights` that modify the base weights.
_CHANGES_THE_BASE = ("pissa", "olora", "corda", "loftq", "lora_ga")


def configs_of(model: nn.Module) -> dict[str, Any]:
    """Return the configurations of a model's adapters by name."""
    return getattr(uncompiled(model), "peft_config", {})


def active_adapter(model: nn.Module) -> str | None:
    """Return the name of a model's active adapter; None unless exactly one is active and it is not merged."""
    layers: list[Any] = [module for module in model.modules() if is_a(module, "BaseTunerLayer")]
    if any(layer.merged or layer.disable_adapters for layer in layers):
        return None
    names = {name for layer in layers for name in layer.active_adapters} or set(configs_of(model))
    return names.pop() if len(names) == 1 and names <= configs_of(model).keys() else None


def save_adapter(model: nn.Module, name: str, base: Any, folder: Path, home: Path, is_original: bool = False) -> None:
    """Write an adapter as `PeftModel.save_pretrained` does.

    Args:
        base: the transformers model that the adapter belongs to, or None.
        home: the folder of the saved base model. The adapter refers to it unless the original base is unchanged.
        is_original: whether the base's frozen weights and buffers are known to equal those of the pretrained model.
    """
    model = uncompiled(model)
    config = copy.deepcopy(configs_of(model)[name])
    state = import_module("peft").get_peft_model_state_dict(model, adapter_name=name, save_embedding_layers=False)
    prefix = "" if is_a(model, "PeftModel") else "base_model.model."
    write({prefix + _normalize_key(key): tensor for key, tensor in state.items()}, folder / FILE)
    config.inference_mode = True
    mapping = None  # tells peft the base model's class, if no `task_type` does
    if base is not None:
        saved = {memory_of(tensor) for tensor in state.values()}
        has_changed = any(weight.requires_grad and memory_of(weight) not in saved for weight in base.parameters())
        if str(getattr(config, "init_lora_weights", "")).startswith(_CHANGES_THE_BASE):
            config.init_lora_weights = has_changed = True  # otherwise loading would change the saved base model again
        if has_changed or not is_original or not config.base_model_name_or_path:
            config.base_model_name_or_path = str(home.absolute())
            config.revision = None
        elif Path(config.base_model_name_or_path).exists():
            config.base_model_name_or_path = str(Path(config.base_model_name_or_path).absolute())
        if config.task_type is None:
            mapping = {"base_model_class": type(base).__name__, "parent_library": type(base).__module__}
    # The order of a set differs between processes and copies, and equal adapters should give equal files.
    vars(config).update({key: sorted(value) for key, value in vars(config).items() if isinstance(value, set)})
    config.save_pretrained(folder, auto_mapping_dict=mapping)


def is_scaled_alike(model: nn.Module, folder: Path) -> bool:
    """Return whether a model's adapter has the same type, rank and scaling as the adapter saved in a folder."""
    if (name := active_adapter(model)) is None:
        return False
    saved = json.loads((folder / CONFIG).read_bytes())
    settings = configs_of(model)[name].to_dict()
    return all(saved.get(key) == settings.get(key) for key in _SCALING)


def merged_state(base: Any, folder: Path, adapter: dict[str, torch.Tensor], named: str) -> dict[str, torch.Tensor]:
    """Return the `state_dict` of `base` with a folder's adapter merged in. The original tensors are not changed.

    Raises:
        UserError: if peft is missing or cannot merge this kind of adapter. The message begins with `named`.
    """
    for module in base.modules():  # wrap the parameters anew, since peft freezes those that it finds
        module._parameters |= {name: nn.Parameter(weight.data, False) for name, weight in _list_own_parameters(module)}
    try:
        with silence_transformers(), warnings.catch_warnings(action="ignore"):
            config = import_module("peft").PeftConfig.from_pretrained(folder)
            base.load_adapter(peft_config=config, adapter_state_dict={_normalize_key(k): v for k, v in adapter.items()})
            merge_adapters_(base)
    except (ImportError, ValueError, RuntimeError) as error:
        reason = str(error).partition(". ")[0]
        raise UserError(f"{named} has adapters that cannot be merged ({reason}): give the model the same") from error
    return base.state_dict()


def merged_copy(model: nn.Module) -> nn.Module | None:
    """Return the base model with its adapter merged, sharing other tensors; None if merging would change outputs."""
    if not active_adapter(model) or any(weight.itemsize < 4 for weight in model.parameters()):
        return None
    uses = Counter(id(weight) for _, weight in model.named_parameters(remove_duplicate=False))  # above 1 if tied
    layers = [module for module in model.modules() if is_a(module, "BaseTunerLayer")]
    if any(uses[id(weight)] > 1 for layer in layers for weight in layer.parameters()):
        return None
    merged = copy.deepcopy(model, {id(tensor): tensor for tensor in (*model.parameters(), *model.buffers())})
    merge_adapters_(merged)
    return base_of(merged)


def merge_adapters_(module: nn.Module) -> None:
    """Replace each adapted layer in a module by an equivalent plain layer, whose weights are no longer tied."""
    layer: Any
    for name, layer in list(module.named_children()):
        if not is_a(layer, "BaseTunerLayer", "AuxiliaryTrainingWrapper"):
            merge_adapters_(layer)
            continue
        for part in layer.modules():
            parameters = _list_own_parameters(part)
            part._parameters |= {key: nn.Parameter(weight.data.clone(), False) for key, weight in parameters}
        if hasattr(layer, "unload_and_optionally_merge_module"):
            setattr(module, name, layer.unload_and_optionally_merge_module(True, False, None))
        else:
            layer.merge()
            setattr(module, name, layer.get_base_layer())


def _normalize_key(key: str) -> str:
    """Return a key that both peft and transformers load. transformers skips DoRA's magnitudes under peft's name."""
    return key.replace("_orig_mod.", "") + (".weight" if key.endswith("lora_magnitude_vector") else "")


def _list_own_parameters(module: nn.Module) -> list[tuple[str, nn.Parameter]]:
    return list(module.named_parameters(recurse=False, remove_duplicate=False))
