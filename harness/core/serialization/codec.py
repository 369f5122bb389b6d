"""Turns messages into bytes and back. Unlike pickle, decoding imports nothing and calls nothing that the bytes name.

A message is the length of a JSON text, that text, and the bytes of its tensors and arrays. In the text, None, bools,
numbers and strings are plain JSON. Any other value is a list that begins with its kind, such as ["tuple", 1, 2].
"""

import json
import struct
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, get_args

import numpy as np
import torch

from harness.errors import WorkerFailed
from harness.rules import hints_of

_LENGTH = struct.Struct("<q")
_SCALARS = {type(None), bool, int, float, str}
_SEQUENCES: dict[str, Any] = {kind.__name__: kind for kind in (torch.Size, list, tuple, set, frozenset)}
_CONSTANTS: dict[str, Any] = {
    str(constant): constant for constant in vars(torch).values() if isinstance(constant, torch.dtype | torch.layout)
}


class NoData(WorkerFailed):
    """A value cannot be encoded, or bytes are not a message of the expected classes."""


def bytes_of(tensor: torch.Tensor) -> memoryview:
    """Return the bytes of a CPU tensor, without a copy if it is contiguous."""
    flat = tensor.contiguous().view(-1)
    # Reset the stride, which may be anything for a single element.
    return flat.as_strided(flat.shape, (1,)).view(torch.uint8).numpy().data


def encode(value: object, aside: Callable[[torch.Tensor], int | None] | None = None) -> bytes:
    """Encode plain values, tensors, arrays, dataclasses, named tuples and errors, nested in any way, as bytes.

    Args:
        aside: returns an index for a tensor that the caller sends separately, and None for any other tensor.

    Raises:
        NoData: if a value has none of these types; the message names its type.
    """
    writer = _Writer(aside)
    text = json.dumps(writer.tree(value), separators=(",", ":")).encode()
    return b"".join([_LENGTH.pack(len(text)), text, *writer.blocks])


class Decoder:
    """Decodes messages, and creates objects of the allowed classes only. It sets fields and runs no constructor.

    Args:
        kinds: the allowed dataclasses, named tuples and errors. The classes in the annotations of their fields are
            accepted too, and so are the subclasses of an error that this process has loaded.

    >>> Decoder().decode(encode({(1, 2): [range(3), torch.ones(2)]}))
    {(1, 2): [range(0, 3), tensor([1., 1.])]}
    """

    def __init__(self, *kinds: Any) -> None:
        self._kinds = kinds

    @cached_property
    def classes(self) -> dict[str, Any]:
        """The accepted classes by name, without the subclasses of errors."""
        classes: dict[str, Any] = {}
        hints = list(self._kinds)  # the types that remain to be visited
        while hints:
            hint = hints.pop()
            hints += get_args(hint)  # the members of a union or of a container
            if isinstance(hint, type) and _name(hint) not in classes:
                if is_dataclass(hint) or hasattr(hint, "_fields"):  # a named tuple has `_fields`
                    classes[_name(hint)] = hint
                    hints += hints_of(hint).values()
                elif issubclass(hint, BaseException) and hint in self._kinds:
                    classes[_name(hint)] = hint
        return classes

    def decode(self, message: bytes, aside: Callable[[int], torch.Tensor] | None = None) -> Any:
        """Return the value of a message.

        Args:
            aside: returns a separately sent tensor, given its index.

        Raises:
            NoData: if the bytes are not a valid message, or name a class that is not allowed.
        """
        try:
            end = _LENGTH.size + _LENGTH.unpack_from(message)[0]
            tree = json.loads(message[_LENGTH.size : end])
            return _Reader(self.classes, memoryview(message)[end:], aside).value(tree)
        except (struct.error, ArithmeticError, LookupError, RuntimeError, TypeError, ValueError) as error:
            raise NoData(f"the bytes are not a valid message ({type(error).__name__})") from error


class _Writer:
    """Converts a value to a tree for JSON, and collects the bytes of its tensors and arrays in `blocks`."""

    def __init__(self, aside: Callable[[torch.Tensor], int | None] | None) -> None:
        self._aside = aside
        self._length = 0  # the bytes of all blocks
        self.blocks: list[memoryview] = []

    def tree(self, value: Any) -> Any:
        """Return a scalar unchanged, and any other value as a list that begins with its kind."""
        if type(value) in _SCALARS:
            return value
        if isinstance(value, torch.Tensor):
            return self._tensor(value)
        if is_dataclass(value) and not isinstance(value, type):
            field_trees = {field.name: self.tree(getattr(value, field.name)) for field in fields(value)}
            return ["object", _name(type(value)), field_trees]
        if isinstance(value, tuple) and hasattr(value, "_fields"):
            return ["object", _name(type(value)), dict(zip(value._fields, self._convert_all(value), strict=True))]
        if isinstance(value, Mapping):
            kind = "counter" if isinstance(value, Counter) else "dict"
            return [kind, self._convert_all(value.keys()), self._convert_all(value.values())]
        for name, sequence in _SEQUENCES.items():
            if isinstance(value, sequence):
                return [name, *self._convert_all(value)]
        return self._leaf(value)

    def _convert_all(self, values: Iterable[Any]) -> list[Any]:
        return [value if type(value) in _SCALARS else self.tree(value) for value in values]

    def _leaf(self, value: Any) -> list[Any]:
        """Return the list for a value that is neither a container nor a tensor."""
        match value:
            case bytes() | bytearray() | memoryview():
                return ["bytes", self._block(value)]
            case array():
                return ["array", value.typecode, self._block(value.tobytes())]
            case np.ndarray() | np.generic() if not value.dtype.hasobject:
                kind = "ndarray" if isinstance(value, np.ndarray) else "number"
                return [kind, value.dtype.str, value.shape, self._block(value.tobytes())]
            case torch.dtype() | torch.layout():
                return ["constant", str(value)]
            case range():
                return ["range", value.start, value.stop, value.step]
            case Path():
                return ["path", str(value)]
            case BaseException():
                attributes = {name: attribute for name, attribute in vars(value).items() if type(attribute) in _SCALARS}
                return ["error", [_name(base) for base in type(value).__mro__], str(value), attributes]
        raise NoData(f"a {_name(type(value))} cannot be sent to another process: use numbers, texts, lists or tensors")

    def _tensor(self, tensor: torch.Tensor) -> list[Any]:
        """Return the list for a tensor. A sparse or quantized one is taken apart into plain tensors."""
        if tensor.layout != torch.strided:
            sparse = tensor.detach().to_sparse_coo().coalesce()
            block_size = tensor.values().shape[1:3] if tensor.layout in (torch.sparse_bsr, torch.sparse_bsc) else None
            parts = [tensor.layout, block_size, tensor.shape, sparse.indices(), sparse.values()]
            return ["sparse", *self._convert_all(parts)]
        if tensor.is_quantized:
            return ["quantized", *self._convert_all([tensor.dequantize(), tensor.dtype, _read_scales(tensor)])]
        is_plain = type(tensor) is torch.Tensor and tensor.is_cpu
        if not is_plain or tensor.requires_grad or tensor.is_conj():
            is_wrapper = type(tensor).__torch_dispatch__ is not torch.Tensor.__torch_dispatch__  # such as a DTensor
            if tensor.is_meta or is_wrapper:
                raise NoData(f"a {type(tensor).__name__} without values of its own cannot be sent to another process")
            tensor = tensor.detach().as_subclass(torch.Tensor).resolve_conj().cpu()
        if self._aside is not None and (number := self._aside(tensor)) is not None:
            return ["aside", number]
        return ["tensor", str(tensor.dtype), tensor.shape, self._block(bytes_of(tensor) if tensor.numel() else b"")]

    def _block(self, content: Any) -> list[int]:
        """Add a block of bytes, and return its start and its end among the bytes of all blocks."""
        self.blocks.append(block := memoryview(content))
        self._length += block.nbytes
        return [self._length - block.nbytes, self._length]


class _Reader:
    """Rebuilds a value from the tree and the blocks of a `_Writer`."""

    def __init__(self, classes: Mapping[str, Any], blocks: memoryview, aside: Callable[[int], Any] | None) -> None:
        self._classes = classes
        self._blocks = blocks
        self._aside = aside

    def value(self, tree: Any) -> Any:
        """Return the value for which `_Writer.tree` has returned this tree."""
        match tree:
            case _ if type(tree) in _SCALARS:
                return tree
            case [str(kind), *items] if kind in _SEQUENCES:
                return _SEQUENCES[kind](self._values(items))
            case ["dict" | "counter" as kind, keys, values]:
                mapping = dict(zip(self._values(keys), self._values(values), strict=True))
                return Counter(mapping) if kind == "counter" else mapping
            case ["object", name, dict(named)]:
                return self._rebuild_object(name, dict(zip(named, self._values(named.values()), strict=True)))
            case ["error", names, str(text), dict(plain)]:
                return self._rebuild_error(names, text, plain)
            case ["tensor", dtype, shape, span]:
                content = bytearray(self._block(span))
                if not content and 0 in shape:
                    return torch.empty(shape, dtype=_CONSTANTS[dtype])  # `frombuffer` refuses an empty buffer
                return torch.frombuffer(content, dtype=_CONSTANTS[dtype]).view(shape)
            case ["sparse", *parts]:
                layout, block_size, shape, indices, values = self._values(parts)
                sparse = torch.sparse_coo_tensor(indices, values, shape, check_invariants=True).coalesce()
                return sparse.to_sparse(layout=layout, blocksize=block_size)
            case ["quantized", *parts]:
                values, dtype, scales = self._values(parts)
                is_per_tensor = len(scales) == 2  # a scale and a zero point; per channel, there is also an axis
                quantize: Any = torch.quantize_per_tensor if is_per_tensor else torch.quantize_per_channel
                return quantize(values, *scales, dtype)
        return self._leaf(tree)

    def _leaf(self, tree: Any) -> Any:
        match tree:
            case ["bytes", span]:
                return bytes(self._block(span))
            case ["array", code, span]:
                return array(code, bytes(self._block(span)))
            case ["ndarray" | "number" as kind, str(dtype), shape, span]:  # `frombuffer` refuses arrays of objects
                numbers = np.frombuffer(bytearray(self._block(span)), dtype).reshape(shape)
                return numbers if kind == "ndarray" else numbers[()]  # `[()]` makes a scalar of a 0-d array
            case ["aside", int(number)] if self._aside is not None:
                return self._aside(number)
            case ["constant", name]:
                return _CONSTANTS[name]
            case ["range", start, stop, step]:
                return range(start, stop, step)
            case ["path", str(path)]:
                return Path(path)
        raise ValueError("unknown kind")

    def _values(self, trees: Iterable[Any]) -> list[Any]:
        return [tree if type(tree) in _SCALARS else self.value(tree) for tree in trees]

    def _block(self, span: list[int]) -> memoryview:
        start, stop = span
        if not 0 <= start <= stop <= len(self._blocks):
            raise ValueError("cut short")
        return self._blocks[start:stop]

    def _rebuild_object(self, name: str, values: dict[str, Any]) -> Any:
        if (kind := self._classes.get(name)) is None or issubclass(kind, BaseException):
            raise NoData(f"the class {name!r:.100} is not allowed in a message")
        names = [declared.name for declared in fields(kind)] if is_dataclass(kind) else kind._fields
        if list(values) != list(names):
            raise NoData(f"{name} has other fields here")
        if issubclass(kind, tuple):
            return tuple.__new__(kind, values.values())
        instance = object.__new__(kind)  # a dataclass, built without its constructor, and perhaps frozen
        for field, value in values.items():
            object.__setattr__(instance, field, value)
        return instance

    def _rebuild_error(self, names: list[str], text: str, scalars: dict[str, Any]) -> BaseException:
        """Rebuild an error as the first allowed class in `names`, which lists its own class and then its bases."""
        kinds = [allowed for allowed in self._classes.values() if issubclass(allowed, BaseException)]
        for kind in kinds:  # the list grows, so that the loop reaches all subclasses
            kinds += kind.__subclasses__()
        by_name = {_name(kind): kind for kind in kinds}
        for kind in (by_name[name] for name in names if name in by_name):
            with suppress(TypeError):  # `Exception.__new__` refuses some, such as an OSError; then try the next base
                error = Exception.__new__(kind, text)  # runs no constructor
                vars(error).update({name: attribute for name, attribute in scalars.items() if not hasattr(kind, name)})
                return error
        raise NoData(f"the error {names[0]!r:.100} is not allowed in a message")


def _read_scales(quantized: torch.Tensor) -> list[Any]:
    if quantized.qscheme() == torch.per_tensor_affine:
        return [quantized.q_scale(), quantized.q_zero_point()]
    return [quantized.q_per_channel_scales(), quantized.q_per_channel_zero_points(), quantized.q_per_channel_axis()]


def _name(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"
