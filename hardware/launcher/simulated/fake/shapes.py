"""Find out what an operator returns and writes without computing it, from torch's meta kernels."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import torch

from hardware.launcher.simulated.fake import values
from hardware.simulated.torch_tools.operators import effects
from harness.environment.torch_private import tree_leaves, tree_map

_PLAIN = {int, float, bool, complex, str, type(None), torch.dtype, torch.device, torch.layout, torch.memory_format}
_META = torch.device("meta")


class Shape(NamedTuple):
    """The layout of a tensor that an operator makes."""

    size: tuple[int, ...]
    stride: tuple[int, ...]
    dtype: torch.dtype


class Given(NamedTuple):
    """A result that is one of the call's own tensors. `position` counts them in the order of `describe`."""

    position: int


@dataclass(frozen=True)
class Effect:
    """The results and the writes of one call of an operator.

    Args:
        result: what it returns, with a `Shape` or a `Given` in place of each tensor.
        written: the tensors that it writes, by position, each with its layout afterwards.
        is_small: whether all that it makes and writes is small enough to be computed.
        most_bytes: the bytes of the largest of these tensors.
        is_view: whether it only makes views, though its schema does not say so.
    """

    result: Any
    written: Mapping[int, Shape]
    is_small: bool
    most_bytes: int
    is_view: bool


def describe(arguments: Iterable[Any], key: list[Any], tensors: list[torch.Tensor]) -> None:
    """Append to `key` all that decides the shapes of an operator's results, and to `tensors` its tensor arguments."""
    for argument in arguments:
        kind = type(argument)
        if kind in _PLAIN:
            key += (kind, argument)
        elif kind is list or kind is tuple:
            key.append(len(argument))
            describe(argument, key, tensors)
        elif isinstance(argument, torch.Tensor):
            tensors.append(argument)
            strides = argument.stride() if argument.layout is torch.strided else argument.layout
            key += (argument.dtype, argument.shape, strides)
        else:
            key.append(kind)


def effect_of(operator: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Effect | None:
    """Return the effect of a call; None if only values can tell, or the operator has no meta kernel.

    Raises:
        RuntimeError: if the arguments do not fit, as the operator itself would.
    """
    if any(isinstance(leaf, torch.Tensor) and leaf.layout is not torch.strided for leaf in tree_leaves((args, kwargs))):
        return None
    meta_args, meta_kwargs = tree_map(_move_to_meta, (tuple(args), dict(kwargs)))
    meta_kwargs.pop("pin_memory", None)
    takes_device = any(argument.name == "device" and argument.kwarg_only for argument in operator._schema.arguments)
    if takes_device and "device" not in meta_kwargs:
        meta_kwargs["device"] = _META
    inputs: list[torch.Tensor] = []
    describe((*meta_args, *meta_kwargs.values()), key=[], tensors=inputs)  # collects the tensors into `inputs`
    try:
        result = operator(*meta_args, **meta_kwargs)
    except NotImplementedError:
        return None
    except RuntimeError as error:
        if "meta" in str(error).lower():  # it reads a value
            return None
        raise
    positions = {id(tensor): position for position, tensor in enumerate(inputs)}
    outputs = [leaf for leaf in tree_leaves(result) if isinstance(leaf, torch.Tensor)]
    created = [tensor for tensor in outputs if id(tensor) not in positions]
    if any(tensor.layout is not torch.strided for tensor in created):
        return None
    writes, _ = effects(operator)  # the positions and names of the arguments that it writes
    written_args = [value for name, value in (*enumerate(meta_args), *meta_kwargs.items()) if name in writes]
    written = [leaf for leaf in tree_leaves(written_args) if isinstance(leaf, torch.Tensor)]
    storages = {tensor.untyped_storage()._cdata for tensor in inputs}  # `_cdata` identifies a storage
    shares_storage = all(tensor.untyped_storage()._cdata in storages for tensor in created)

    def describe_output(output: Any) -> Any:
        if isinstance(output, list | tuple):
            return (list if isinstance(output, list) else tuple)(map(describe_output, output))
        if not isinstance(output, torch.Tensor):
            return output
        return Given(positions[id(output)]) if id(output) in positions else _get_shape(output)

    return Effect(
        describe_output(result),
        {positions[id(tensor)]: _get_shape(tensor) for tensor in written},
        is_small=all(map(values.is_computed, (*created, *written))),
        most_bytes=max((tensor.nbytes for tensor in (*created, *written)), default=0),
        is_view=bool(created) and not written and shares_storage,
    )


def _move_to_meta(argument: Any) -> Any:
    if isinstance(argument, torch.Tensor):
        return torch.empty_strided(argument.shape, argument.stride(), dtype=argument.dtype, device=_META)
    if isinstance(argument, torch.device):
        return _META
    return None if isinstance(argument, torch.Generator) else argument


def _get_shape(tensor: torch.Tensor) -> Shape:
    return Shape(tuple(tensor.shape), tensor.stride(), tensor.dtype)
