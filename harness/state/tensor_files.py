"""Reads and writes named tensors as safetensors files."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from safetensors.torch import load_file, save_file

from harness.errors import UserError
from harness.state.lazy_tensors import LazyTensor, values_of

FILE = "model.safetensors"
INDEX = f"{FILE}.index.json"  # lists the shards of a large model
MAX_SHARD_BYTES = 5 * 10**9  # the largest file that is written from lazy tensors

_DTYPES = {"float64": "F64", "float32": "F32", "float16": "F16", "bfloat16": "BF16", "complex64": "C64", "bool": "BOOL"}
_DTYPES |= {"float8_e4m3fn": "F8_E4M3", "float8_e5m2": "F8_E5M2"}
_DTYPES |= {f"{kind}{bits}": f"{kind[0].upper()}{bits}" for kind in ("int", "uint") for bits in (8, 16, 32, 64)}


def write(tensors: Mapping[str, Any], path: Path) -> None:
    """Write the dense tensors of a mapping. Lazy tensors are read one at a time, and sharded over files if large."""
    if not has_lazy(tensors):
        save_file(separate(tensors), path, {"format": "pt"})
        return
    shards: list[dict[str, torch.Tensor]] = [{}]
    may_shard = path.name == FILE  # the names of the shards and of the index are those of a model's main file
    dense = {name: tensor for name, tensor in tensors.items() if is_dense(tensor)}
    for name, tensor in dense.items():
        if shards[-1] and may_shard and _count_bytes(shards[-1]) + tensor.nbytes > MAX_SHARD_BYTES:
            shards.append({})
        shards[-1][name] = tensor
    if len(shards) == 1:
        write_one_by_one(shards[0], path)
        return
    files = {f"model-{number:05}-of-{len(shards):05}.safetensors": shard for number, shard in enumerate(shards, 1)}
    weight_map: dict[str, str] = {}
    for file, shard in files.items():
        write_one_by_one(shard, path.with_name(file))
        weight_map |= dict.fromkeys(shard, file)
    index = {"metadata": {"total_size": _count_bytes(dense)}, "weight_map": weight_map}
    path.with_name(INDEX).write_text(json.dumps(index, indent=2))


def has_lazy(tensors: Mapping[str, Any]) -> bool:
    """Return whether some of these tensors are lazy."""
    return any(isinstance(tensor, LazyTensor) for tensor in tensors.values())


def read(path: Path, field: str) -> dict[str, torch.Tensor]:
    """Return the tensors of a file, or of all shards of an index. They are memory-mapped, and read on use.

    Args:
        field: the setting that names the file, for errors.

    Raises:
        UserError: if a file cannot be read.
    """
    try:
        return {name: tensor for shard in shards_of(path) for name, tensor in load_file(shard).items()}
    except (OSError, SafetensorError) as error:
        reason = error if path.exists() else "there is no such file"
        raise UserError(f"{field}={path} cannot be read ({reason}): name a {FILE}, or the folder of its run") from error


def shards_of(path: Path) -> list[Path]:
    """Return the files that an index lists, or the path itself if it is no index."""
    try:
        names = json.loads(path.read_bytes())["weight_map"].values() if path.suffix == ".json" else [path.name]
        return [path.parent / name for name in sorted(set(names))]
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        return [path]


def is_dense(value: object) -> bool:
    """Return whether a value is a dense tensor, which is all that safetensors can hold."""
    return isinstance(value, torch.Tensor) and value.layout == torch.strided


def separate(state: Mapping[str, Any]) -> dict[str, torch.Tensor]:
    """Return contiguous tensors that do not overlap. Each name of a tied tensor gets a copy."""
    tensors = {name: tensor.detach().contiguous() for name, tensor in state.items() if is_dense(tensor)}
    end = 0  # the address at which the memory of the earlier tensors ends; a tensor that begins before it overlaps
    separated = {}
    for name, tensor in sorted(tensors.items(), key=lambda item: item[1].data_ptr()):
        if tensor.data_ptr() < end:
            tensors[name] = tensor.clone()
        else:
            end = tensor.data_ptr() + tensor.nbytes
        separated[name] = _detach_storage(tensors[name])
    return separated


def write_one_by_one(tensors: Mapping[str, torch.Tensor], path: Path) -> None:
    """Write a safetensors file one tensor at a time. The library's own writer needs all tensors at once."""
    tensors = dict(sorted(tensors.items(), key=lambda item: -item[1].itemsize))  # wide dtypes first, so all are aligned
    header: dict[str, Any] = {"__metadata__": {"format": "pt"}}
    end = 0
    for name, tensor in tensors.items():
        if (dtype := _DTYPES.get(str(tensor.dtype).removeprefix("torch."))) is None:
            raise OSError(0, f"safetensors has no {tensor.dtype}, which {name} is")
        header[name] = {"dtype": dtype, "shape": list(tensor.shape), "data_offsets": [end, end + tensor.nbytes]}
        end += tensor.nbytes
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)  # pad the header to a multiple of 8 bytes
    with path.open("wb") as file:
        file.write(len(text).to_bytes(8, "little") + text)  # the format: the header's length, the header, raw bytes
        for tensor in tensors.values():
            if tensor.numel():
                file.write(values_of(tensor).detach().cpu().contiguous().view(-1).view(torch.uint8).numpy().data)


def _count_bytes(tensors: Mapping[str, torch.Tensor]) -> int:
    return sum(tensor.nbytes for tensor in tensors.values())


def _detach_storage(tensor: torch.Tensor) -> torch.Tensor:
    """Return the same memory under a separate storage, since savers mistake views of one vector for tied weights."""
    if not tensor.numel():
        return tensor
    raw = torch.from_numpy(tensor.reshape(-1).view(torch.uint8).numpy())  # as bytes, since NumPy has no bfloat16
    return raw.view(tensor.dtype).view(tensor.shape)
