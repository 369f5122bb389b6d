"""Saves a model's weights into a folder, and loads them again.

| file | holds |
|---|---|
| model.safetensors | the `state_dict`; of a model of transformers, what `save_pretrained` writes |
| model.rest.safetensors | what that file lacks, if anything: adapters, buffers that are not persistent, attributes |
| adapter_model.safetensors | the adapters as peft saves them |

If a model of transformers has adapters, its own weights lack the training. The first two files then begin with `base_`,
so that nobody takes them for the trained model, and `config.json` tells transformers that name.

If model.safetensors has merged adapters, the folder `adapter` has these three files of the model as it was trained.
An adapter for prompt learning has a copy of its base model in the folder `adapter_base`.
Names are those of the model without `torch.compile`. Tied weights are saved under each of their names. Further members
of an ensemble are model-1.safetensors and so on.
"""

import shutil
from collections.abc import Collection, Mapping
from itertools import count
from pathlib import Path

import torch
from safetensors import SafetensorError
from torch import nn

from harness.errors import UserError
from harness.state import adapters
from harness.state.attribute_values import SUFFIX, encode_attributes, load_attribute_
from harness.state.attributes import LOADED
from harness.state.buffers import dtype_for
from harness.state.compiled import drop_wrapper_names
from harness.state.pretrained import BASE_PREFIX, base_of, converted, rename_as_base, save_pretrained
from harness.state.random_streams import forked_generators
from harness.state.tensor_files import FILE, INDEX, is_dense, read, shards_of, write

UNMERGED = "adapter"  # the subfolder for the model as it was trained, before its adapters were merged
BASE = "adapter_base"
Tensors = Mapping[str, torch.Tensor]
_LORA_OUTPUTS = (".lora_B.", ".lora_embedding_A.")  # of LoRA's two factors, these are set to zero to reset an adapter
_LORA_INPUTS = (".lora_A.", ".lora_embedding_B.")


def save_weights(
    model: nn.Module, folder: Path, changed: Collection[str] = (), home: Path | None = None, is_original: bool = False
) -> None:
    """Write a model's files into a folder. The model is not changed.

    Args:
        changed: the names of the buffers and the encoded attributes that training has changed.
        home: the folder to which the files will be moved; None if they stay.
        is_original: see `adapters.save_adapter`.

    Raises:
        OSError: if a file cannot be written.
    """
    state = _read_state(model)
    adapter = adapters.active_adapter(model)
    base = base_of(model) if adapter or not adapters.configs_of(model) else None  # with None, the `state_dict` is saved
    buffers = {drop_wrapper_names(name): buffer for name, buffer in model.named_buffers() if name in changed}
    rest = {name: buffer for name, buffer in buffers.items() if name not in state}
    rest |= {drop_wrapper_names(name): value for name, value in encode_attributes(model, changed).items()}
    file = folder / (BASE_PREFIX + FILE if adapter and base is not None else FILE)
    try:
        if base is None:
            write(state, file)
        else:
            save_pretrained(base, folder)
            if adapter:
                rename_as_base(folder)
            left_out = base._keys_to_ignore_on_save or ()
            saved_ids = {id(tensor) for name, tensor in _read_state(base).items() if name not in left_out}
            rest |= {name: tensor for name, tensor in state.items() if id(tensor) not in saved_ids}
        if adapter:
            base_home = home or folder
            if base is not None and adapters.configs_of(model)[adapter].is_prompt_learning:
                (folder / BASE).mkdir(exist_ok=True)  # transformers cannot load a model next to such an adapter
                save_pretrained(base, folder / BASE)
                rename_as_base(folder / BASE)
                base_home /= BASE
            adapters.save_adapter(model, adapter, base, folder, base_home, is_original and not changed)
        if any(map(is_dense, rest.values())):
            write(rest, _locate_rest_file(file))
    except SafetensorError as error:
        raise OSError(0, str(error)) from error


def save_merged(model: nn.Module, folder: Path, changed: Collection[str] = (), home: Path | None = None) -> None:
    """Do what `save_weights` does, with adapters merged into the weights if that gives the same model."""
    if (merged := adapters.merged_copy(model)) is None:
        return save_weights(model, folder, changed, home, is_original=True)
    (folder / UNMERGED).mkdir(exist_ok=True)
    save_weights(model, folder / UNMERGED, changed, home and home / UNMERGED, is_original=True)
    save_weights(merged, folder)


def rename_for_member(folder: Path, member: int) -> None:
    """Rename the weight files in a folder for a further member of an ensemble, as in model-1.safetensors."""
    files = [parent / name for parent in (folder, folder / UNMERGED) for name in (FILE, BASE_PREFIX + FILE)]
    for file in files:
        for path in files_of(file):
            if path.suffix == ".safetensors" and path.exists():
                path.rename(path.with_name(path.name.replace("model", f"model-{member}")))


def file_in(folder: Path) -> Path:
    """Return a folder's weights file, or the index of its shards. The unmerged `adapter` folder is preferred."""
    names = BASE_PREFIX + FILE, BASE_PREFIX + INDEX, FILE, INDEX
    paths = [parent / name for parent in (folder / UNMERGED, folder) for name in names]
    return next(filter(Path.exists, paths), folder / FILE)


def delete_weights(folder: Path) -> None:
    """Delete the weights in a run's folder."""
    for path in _list_weights(folder):
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)


def set_weights_aside(folder: Path) -> Path | None:
    """Move the weights in a run's folder into a new folder inside it, and return that; None if there are none."""
    paths = _list_weights(folder)
    if not paths:
        return None
    aside = next(path for number in count(1) if not (path := folder / f"weights-aside-{number}").exists())
    aside.mkdir()
    for path in paths:
        path.rename(aside / path.name)
    return aside


def _list_weights(folder: Path) -> list[Path]:
    patterns = UNMERGED, BASE, "model*.safetensors*", f"{BASE_PREFIX}model*.safetensors*", "adapter_*"
    return [path for pattern in patterns for path in folder.glob(pattern)]


def files_of(path: Path) -> list[Path]:
    """Return all files that `load_weights_` may read for a path."""
    adapter = [_locate_adapter_file(path), path.with_name(adapters.CONFIG)] if _has_adapter(path) else []
    rest = [_locate_rest_file(path)] if _locate_rest_file(path).exists() else []
    return [*shards_of(path), *rest, *adapter]


def load_weights_(model: nn.Module, path: Path, field: str = "weights.load", hint: str = "") -> None:
    """Copy saved weights into a model. A tied tensor needs only one of its names.

    Saved adapters go into the model's adapters if their type, shapes and scaling match, and are otherwise merged into
    its weights. LoRA adapters that get no values are reset, so that they change nothing.

    Args:
        field: the setting that names the file, for errors.
        hint: a clause that ends the error about a file that does not fit.

    Raises:
        UserError: if a file cannot be read, or does not fit the model.
    """
    state = _read_state(model)
    base = base_of(model)
    source = f"{field}={path}"
    saved = {drop_wrapper_names(name): tensor for name, tensor in read(path, field).items()}
    rest = read(_locate_rest_file(path), field) if _locate_rest_file(path).exists() else {}
    _load_attributes_(model, {name: rest.pop(name) for name in list(rest) if name.endswith(SUFFIX)}, source)
    for name, buffer in model.named_buffers():
        key = drop_wrapper_names(name)
        saved_buffer = None if key in state else rest.pop(key, None)  # only buffers that are not persistent
        # A buffer of another shape is a cache, or depends on the batch size, and is skipped.
        if saved_buffer is not None and saved_buffer.shape == buffer.shape:
            _assign_(buffer, saved_buffer)

    # Find the tensors that the model has beyond its base model, such as adapters.
    base_state = {} if base is None else _read_state(base)
    base_ids = set(map(id, base_state.values()))
    added_shapes = {name: tensor.shape for name, tensor in state.items() if id(tensor) not in base_ids}
    for config in adapters.configs_of(model).values():
        config.base_model_name_or_path = None  # the named base model may have other weights

    # Case 1: the file has the model's own names.
    if base is None or added_shapes.keys() & saved.keys():
        fix = "choose the problem that wrote it" + (f", {hint}" if hint else "")
        _copy_values_(saved, into=state, required=state, source=source, fix=fix)
        return

    # Case 2: the file has the base model's names. Saved adapters that fit, if any, are in `rest`.
    fix = "use problem.model=FOLDER"
    rest_shapes = {name: tensor.shape for name, tensor in rest.items()}
    if not _has_adapter(path) or (adapters.is_scaled_alike(model, path.parent) and added_shapes == rest_shapes):
        rest = {name: tensor for name, tensor in rest.items() if name in state}
        _copy_values_(converted(base, saved) | rest, into=state | base_state, required=state, source=source, fix=fix)
        return

    # Case 3: the saved adapters do not fit those of the model, so they are merged into its base weights.
    _copy_values_(converted(base, saved), into=state | base_state, required=state, source=source, fix=fix)
    with forked_generators():
        merged = adapters.merged_state(base, path.parent, read(_locate_adapter_file(path), field), source)
    _copy_values_(merged, into=base_state, required=state, source=f"{source}, with its adapters merged,", fix=fix)


def _load_attributes_(model: nn.Module, encoded: Tensors, source: str) -> None:
    """Load encoded attributes, and note their names, so that the model is saved with them even if they stay."""
    modules = {drop_wrapper_names(path): module for path, module in model.named_modules()}
    device = next((weight.device for weight in model.parameters() if not weight.is_meta), torch.device("cpu"))
    for key, value in encoded.items():
        path, _, name = key.removesuffix(SUFFIX).rpartition(".")
        if path not in modules:
            continue
        try:
            load_attribute_(modules[path], name, value, device)
        except (LookupError, RuntimeError, TypeError, ValueError) as error:
            cause = f"{source} has an attribute {name} that does not fit the model ({error})"
            raise UserError(f"{cause}: choose the problem that wrote it") from error
        vars(modules[path])[LOADED] = (*vars(modules[path]).get(LOADED, ()), name)


def _copy_values_(values: Tensors, into: Tensors, required: Tensors, source: str, fix: str) -> None:
    """Copy values into the tensors of the same names. Refuse them unless they cover all tensors in `required`."""
    differences = []
    value_names = dict[int, str]()  # by the id of the tensor that gets the value, since a tied one has several names
    for name in sorted(values):
        if name not in into:
            differences.append(f"has {name}, which the model lacks")
            continue
        shape = tuple(values[name].shape)
        first_name = value_names.setdefault(id(into[name]), name)
        if shape != tuple(into[name].shape):
            value_names[id(into[name])] = name
            differences.append(f"has {name} of shape {shape}, and the model needs {tuple(into[name].shape)}")
        elif first_name != name and _differ(values[name], values[first_name]):
            differences.append(f"has different values for {first_name} and {name}, which the model ties")
    missing = [name for name, tensor in required.items() if id(tensor) not in value_names]
    differences = [f"lacks {name}" for name in missing if not _is_lora(name)] + differences
    if differences:
        others = f" (and {len(differences) - 1} more differences)" if len(differences) > 1 else ""
        raise UserError(f"{source} {differences[0]}{others}: {fix}")
    for name in value_names.values():
        _assign_(into[name], values[name])
    for name in missing:  # a LoRA adapter changes nothing once one of its two factors is zero
        if any(part in name for part in _LORA_OUTPUTS):
            required[name].detach().zero_()


def _is_lora(name: str) -> bool:
    return any(part in name for part in _LORA_INPUTS + _LORA_OUTPUTS)


def _assign_(tensor: torch.Tensor, value: torch.Tensor) -> None:
    if (dtype := dtype_for(tensor, value)) != tensor.dtype:
        tensor.data = tensor.to(dtype)
    tensor.detach().copy_(value.detach())


def _differ(tensor: torch.Tensor, other: torch.Tensor) -> bool:
    return not (tensor.is_meta or other.is_meta or torch.equal(tensor, other))


def _read_state(model: nn.Module) -> dict[str, torch.Tensor]:
    state = model.state_dict(keep_vars=True)
    return {drop_wrapper_names(name): tensor for name, tensor in state.items() if is_dense(tensor)}


def _locate_rest_file(path: Path) -> Path:
    path = path.with_name(path.name.replace(INDEX, FILE))
    return path.with_name(f"{path.stem}.rest{path.suffix}")


def _locate_adapter_file(path: Path) -> Path:
    return path.with_name(f"adapter_{path.name.removeprefix(BASE_PREFIX).replace(INDEX, FILE)}")


def _has_adapter(path: Path) -> bool:
    return _locate_adapter_file(path).exists() and path.with_name(adapters.CONFIG).exists()
