"""Saves and loads models of transformers in the files that `from_pretrained` reads.

The files may have other names and shapes than the model's `state_dict`, as for GPT-NeoX and Mixtral. transformers
converts both ways. It is an optional library, so it is imported only once one of its models is seen.

`from_pretrained` builds what `config.json` describes. A user who has replaced layers needs `Result.model` instead.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import torch
from torch import nn
from torch.nn.utils import parametrize

from harness.state.compiled import is_wrapper
from harness.state.tensor_files import FILE, INDEX, has_lazy, separate, shards_of, write

BASE_PREFIX = "base_"  # begins the names of weight files that lack the model's adapters


def is_a(module: object, *names: str) -> bool:
    """Return whether an object is of one of these classes, without importing their library."""
    return any(cls.__name__ in names for cls in type(module).__mro__)


def uncompiled(module: Any) -> Any:
    """Return the module that `torch.compile` was given, or the module itself."""
    return uncompiled(module._orig_mod) if is_wrapper(module) else module


def base_of(model: nn.Module) -> Any:
    """Return a model of transformers as `from_pretrained` would build it; None for any other model.

    The result has new modules and the same tensors. It lacks the wrappers of `torch.compile` and of peft, and has plain
    weights where a user has added a parametrization.
    """
    if not is_a(_unwrap_module(model), "PreTrainedModel"):
        return None
    base = _copy_without_wrappers(model)
    if base._hf_peft_config_loaded:  # transformers would then save only the adapter, which this copy lacks
        base._hf_peft_config_loaded = False
        base._weight_conversions = None  # these may come from the adapter's file
    vars(base).pop("peft_config", None)
    if any(map(parametrize.is_parametrized, base.modules())):
        _apply_added_parametrizations_(base)
    return base


def save_pretrained(base: Any, folder: Path) -> None:
    """Write the weights and the configuration of a result of `base_of`."""
    state = base.state_dict(keep_vars=True)
    ties = getattr(base, "all_tied_weights_keys", {})
    tied = {name for name, source in ties.items() if state.get(name) is state.get(source)}
    generation = base.generation_config if base.can_generate() else None
    if generation is not None:  # transformers refuses an invalid one, so save a default and overwrite its file below
        base.generation_config = type(generation)()
    untied = {name: tensor for name, tensor in state.items() if name not in tied}
    with silence_transformers():
        base.save_pretrained(folder, state_dict={} if has_lazy(untied) else separate(untied), max_shard_size=2**62)
        if has_lazy(untied):  # transformers would read all lazy tensors at once, so they are written here instead
            (folder / FILE).unlink(missing_ok=True)
            left_out = base._keys_to_ignore_on_save or ()
            untied = {name: tensor.detach() for name, tensor in untied.items() if name not in left_out}
            write(import_module("transformers.modeling_utils").revert_weight_conversion(base, untied), folder / FILE)
    if generation is not None:
        generation.to_json_file(folder / "generation_config.json")


def rename_as_base(folder: Path) -> None:
    """Put `BASE_PREFIX` before the names of the weights that `save_pretrained` has written, and into `config.json`."""
    name = INDEX if (folder / INDEX).exists() else FILE
    for path in {folder / name, *shards_of(folder / name)}:
        path.rename(path.with_name(BASE_PREFIX + path.name))
    file = folder / (BASE_PREFIX + name)
    if name == INDEX:
        index = json.loads(file.read_bytes())
        index["weight_map"] = {key: BASE_PREFIX + shard for key, shard in index["weight_map"].items()}
        file.write_text(json.dumps(index, indent=2))
    config_file = folder / "config.json"
    config = json.loads(config_file.read_bytes()) | {"transformers_weights": file.name}
    config_file.write_text(json.dumps(config, indent=2, sort_keys=True) + "\n")


def converted(base: Any, saved: Mapping[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    """Return a file's tensors under the names of `base.state_dict()`, by loading them into a copy of the model."""
    loading = import_module("transformers.modeling_utils")
    copy = _copy_without_wrappers(base)
    config = loading.LoadStateDictConfig(weight_mapping=loading.get_model_conversion_mapping(copy))
    before = copy.state_dict(keep_vars=True)
    with silence_transformers():
        report = loading.convert_and_load_state_dict_in_model(copy, dict(saved), config)[0]
    # Tensors with an unknown name or a wrong shape are returned on "meta", so that the caller can report them.
    misfits = dict.fromkeys(report.unexpected_keys, ()) | {name: shape for name, shape, _ in report.mismatched_keys}
    loaded = {name: tensor for name, tensor in copy.state_dict(keep_vars=True).items() if tensor is not before[name]}
    return loaded | {name: torch.empty(shape, device="meta") for name, shape in misfits.items()}


def tokenizer_beside(model: nn.Module) -> Any:
    """Return the tokenizer in the folder that a model of transformers was loaded from; None if there is none."""
    base = _unwrap_module(model)
    if is_a(base, "PreTrainedModel") and base.name_or_path:
        auto = import_module("transformers").AutoTokenizer
        with suppress(Exception), silence_transformers():  # tokenizer errors have no common base class
            tokenizer = auto.from_pretrained(base.name_or_path, local_files_only=True, trust_remote_code=False)
            return tokenizer if has_vocabulary(tokenizer) else None
    return None


def has_vocabulary(tokenizer: Any) -> bool:
    """Return whether a tokenizer was read from files. Without them, transformers makes an empty one."""
    return len(tokenizer) > len(tokenizer.all_special_ids) + 1


@contextmanager
def silence_transformers() -> Iterator[None]:
    """Hide the progress bars and load reports of transformers, which every worker would print for every model."""
    logging = import_module("transformers").logging
    level = logging.get_verbosity()
    hook = logging.set_tqdm_hook(lambda _, args, options: logging.EmptyTqdm(*args, **options))
    logging.set_verbosity_error()
    try:
        yield
    finally:
        logging.set_verbosity(level)
        logging.set_tqdm_hook(hook)


def _unwrap_module(module: Any) -> Any:
    """Return the module inside the wrappers of `torch.compile` and of peft, to which the three classes below belong."""
    module = uncompiled(module)
    if is_a(module, "PeftModel"):
        return _unwrap_module(module.get_base_model())
    if is_a(module, "BaseTunerLayer"):
        return _unwrap_module(module.get_base_layer())
    return _unwrap_module(module.original_module) if is_a(module, "AuxiliaryTrainingWrapper") else module


def _copy_without_wrappers(module: nn.Module) -> Any:
    """Return new modules that share the tensors of these, without the wrappers of `torch.compile` and of peft."""
    module = _unwrap_module(module)
    if isinstance(module, torch.jit.ScriptModule):
        return module
    copy = object.__new__(type(module))
    children = {}
    for name, child in module._modules.items():
        children[name] = None if child is None else _copy_without_wrappers(child)
    vars(copy).update(vars(module), _modules=children, _parameters={**module._parameters}, _buffers={**module._buffers})
    return copy


def _apply_added_parametrizations_(base: Any) -> None:
    """Replace parametrizations by their results, except those that the architecture has itself, as wav2vec 2.0 does."""
    try:
        with torch.device("meta"), silence_transformers():
            expected = type(base)(base.config).state_dict().keys()  # has "path.weight" only where the weight is plain
    except TypeError:  # the constructor needs further arguments
        return
    for path, module in list(base.named_modules()):
        names = list(module.parametrizations) if parametrize.is_parametrized(module) else []
        if names and all(f"{path}.{name}" in expected for name in names):
            module._parameters |= {name: nn.Parameter(getattr(module, name).detach()) for name in names}
            module.__class__ = parametrize.type_before_parametrizations(module)
            del module.parametrizations
