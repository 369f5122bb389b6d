"""Presents a rank's weights and optimizer state by parameter name, as `worker.state.track_model` needs them.

An optimizer state tensor that has the shape of a rank's shard is sharded like the parameter. Any other value, such as
Adam's step count, is equal on all ranks that hold a piece of the parameter.

In a checkpoint's key, `key[2]` is the name of a parameter (under `STATE`) or the number of a group (under `GROUPS`),
and `key[3]` is torch's own key, such as "exp_avg" or "lr".
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, override

import torch

from algorithms.parts.optimizers.bound import BoundOptimizer
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.parameter_groups import selects
from harness.core.checkpoints.chunks import ChunkReader, Key, Shard
from harness.core.checkpoints.named import GROUPS, STATE, NamedState
from harness.core.checkpoints.rates import rescale_state_
from harness.core.checkpoints.writing import Item
from harness.state.contents import plain_name
from harness.state.parameters import Slot
from harness.state.pieces import Piece, pieces_of
from harness.state.stateful import plain
from harness.state.tensor_files import is_dense

_COUNTS = ("step", "mu_product", "eta", "mu")  # scalars of torch's optimizers, even if the parameter is a scalar too


class Held(NamedTuple):
    """A rank's local tensor of a parameter: the whole parameter, or a shard.

    Args:
        shape: the shape of the unsharded parameter.
        cut: splits a tensor shaped like `tensor` into its pieces; None if the rank holds the whole parameter.
        is_written: False if another stage of the pipeline saves this tied parameter.
    """

    name: str
    shape: torch.Size
    tensor: torch.Tensor
    cut: Callable[[torch.Tensor], list[Piece]] | None = None
    is_written: bool = True

    def shard(self, like: torch.Tensor | None = None) -> Shard:
        """Return views of the pieces of `tensor`, or of `like`, which has as many elements."""
        local = (self.tensor if like is None else like.view(self.tensor.shape)).detach()
        return Shard.whole(local) if self.cut is None else Shard(self.shape, self.cut(local))


def held_in(vector: torch.Tensor, layout: Sequence[Slot], start: int = 0) -> list[Held]:
    """Return the parameters in `vector`, which holds the flat model's elements from offset `start` on."""
    parameters = []
    for slot in layout:
        begin = max(slot.start, start)
        end = min(slot.stop, start + len(vector))
        elements = range(begin - slot.start, end - slot.start)
        indices = [[range(size)] for size in slot.shape]
        if len(elements) == slot.shape.numel():
            parameters.append(Held(slot.name, slot.shape, vector[begin - start : end - start].view(slot.shape)))
        elif elements:
            cut = lambda local, i=indices, e=elements: pieces_of(local, i, e)  # noqa: E731
            parameters.append(Held(slot.name, slot.shape, vector[begin - start : end - start], cut))
    return parameters


class ModelAndOptimizer(NamedState):
    """A rank's weights and optimizer state by parameter name, as a `NamedState`.

    Args:
        settings: the settings of the optimizer.
        weights: the tensors to save.
        updated: the tensors that the optimizer updates, if they are not `weights`. They are filled when a run resumes.
        copies: further tensors to fill when a run resumes, such as weights in a lower precision.
    """

    def __init__(
        self,
        settings: Optimizer,
        optimizer: FlatOptimizer | BoundOptimizer,
        weights: Sequence[Held],
        updated: Sequence[Held] | None = None,
        copies: Sequence[Held] = (),
    ) -> None:
        self._settings = settings
        self._optimizer = optimizer
        self._weights = weights
        optimized = weights if updated is None else updated
        self._updated = {local.name: local for local in optimized}
        self._copies = [*(updated or ()), *copies]

    @override
    def weights(self) -> Mapping[str, Shard]:
        return {weight.name: weight.shard() for weight in self._weights if weight.is_written}

    @override
    def optimizer_items(self) -> Iterator[Item]:
        for optimizer in self._bound.optimizers:
            saved = optimizer.state_dict()
            for group, options in zip(optimizer.param_groups, saved["param_groups"], strict=True):
                label = self._make_sort_key(optimizer, group)
                if label:  # an empty group has none
                    for key in options.keys() - {"params", "param_names"}:
                        yield Item((*GROUPS, label, key), plain(options[key], f"the optimizer's {key}"))
                for parameter, index in zip(group["params"], options["params"], strict=True):
                    yield from self._iterate_items(parameter, saved["state"].get(index, {}))

    @override
    def groups(self) -> Mapping[str, list[str]]:
        names_by_key = {}
        for optimizer in self._bound.optimizers:
            for group in optimizer.param_groups:
                if names := self._list_names(group):
                    names_by_key[self._make_sort_key(optimizer, group)] = names
        return names_by_key

    @override
    def rest(self) -> dict[str, Any]:
        rests = {}
        for optimizer in self._bound.optimizers:
            saved = optimizer.state_dict()
            shared_state = {key: value for key, value in saved["state"].items() if not isinstance(key, int)}
            rests[type(optimizer).__name__] = {**saved, "state": shared_state}
        has_views = isinstance(self._optimizer, FlatOptimizer) and self._optimizer.has_views
        return {"optimizers": rests, "has_views": has_views, "learning_rate": self._optimizer.first_learning_rate}

    @override
    def load_(self, reader: ChunkReader, weights_key: str, rest: Any, is_moved: bool) -> None:
        for weight in [*self._weights, *self._copies]:
            reader.fill_((weights_key, plain_name(weight.name)), weight.shard())

        # `rest` is the saved result of `rest()`, and `is_moved` says that the checkpoint was saved in another layout.
        keys = defaultdict(list)
        for key in reader.under(*STATE):
            keys[key[2]].append(key)
        saved = {name: keys[plain_name(name)] for name in self._updated}  # the keys of each parameter's saved state
        flat = self._optimizer
        if isinstance(flat, FlatOptimizer) and not flat.has_views:
            needs_views = any(saved.values()) if flat.is_plain else not self._are_alike(reader, saved)
            if needs_views or (rest["has_views"] and not is_moved):
                flat.bind_views()
        self._load_optimizers(reader, saved, rest)

    def _load_optimizers(self, reader: ChunkReader, saved: Mapping[str, list[Key]], rest: Any) -> None:
        """Build a `state_dict` for each of torch's optimizers from the saved options and tensors, and load it."""
        factor = self._optimizer.first_learning_rate / rest["learning_rate"] if rest["learning_rate"] else 1.0
        groups = [(key[2], reader.value(key)) for key in reader.under(*GROUPS) if key[3] == "params"]
        group_numbers = {name: number for number, names in groups for name in names}
        states = []
        for optimizer in self._bound.optimizers:
            fresh = optimizer.state_dict()
            state = {**rest["optimizers"].get(type(optimizer).__name__, {"state": {}})}
            state |= {"state": {**state["state"]}, "param_groups": fresh["param_groups"]}
            for group, options in zip(optimizer.param_groups, state["param_groups"], strict=True):
                number = next((group_numbers.get(plain_name(name)) for name in self._list_names(group)), None)
                option_keys = reader.under(*GROUPS, number) if number is not None else ()
                for key in option_keys:
                    if key[3] not in ("params", "lr"):  # the learning rate is not restored: each step sets it
                        options[key[3]] = reader.value(key, group["params"][0].device)
                for parameter, index in zip(group["params"], options["params"], strict=True):
                    if loaded := self._load_tensor_state(reader, saved, parameter, fresh["state"].get(index, {})):
                        rescale_state_(loaded, options, factor)  # some states are multiples of the learning rate
                        state["state"][index] = loaded
            states.append(state)
        self._bound.load_state_dict(states)

    @property
    def _bound(self) -> BoundOptimizer:
        return self._optimizer.bound if isinstance(self._optimizer, FlatOptimizer) else self._optimizer

    def _find_held(self, parameter: torch.Tensor) -> list[tuple[Held, Callable[[torch.Tensor], torch.Tensor]]]:
        """Return the parameters inside one of the optimizer's tensors, each with a function that returns its view."""
        flat = self._optimizer
        if isinstance(flat, FlatOptimizer) and not flat.has_views:
            return [(self._updated[slot.name], slot.view) for slot in flat.layout if slot.name in self._updated]
        name = self._bound.names[parameter]
        return [(self._updated[name], lambda same: same)] if name in self._updated else []

    def _list_names(self, group: Mapping[str, Any]) -> list[str]:
        return [local.name for parameter in group["params"] for local, _ in self._find_held(parameter)]

    def _make_sort_key(self, optimizer: torch.optim.Optimizer, group: Mapping[str, Any]) -> str:
        """Return a key that sorts a parameter group as an optimizer of the whole model would; "" for an empty group."""
        for name in self._list_names(group):
            matches = [selects(rule, name, self._updated[name].shape) for rule in [*self._settings.groups, {}]]
            is_first = isinstance(optimizer, torch.optim.Muon | torch.optim.SparseAdam)  # Adam, for the rest, follows
            return f"{not is_first:d} {matches.index(True):6d}"
        return ""

    def _iterate_items(self, parameter: torch.Tensor, state: Mapping[str, Any]) -> Iterator[Item]:
        """Yield the checkpoint's items for the state of one of the optimizer's tensors, by parameter name."""
        for local, view in self._find_held(parameter):
            if not (local.is_written and local.shard().pieces):
                continue
            for key, value in state.items():
                if is_dense(value) and value.shape == parameter.shape:
                    value = local.shard(view(value))
                else:
                    value = Shard.whole(value) if is_dense(value) else plain(value, f"the optimizer's {key}")
                yield Item((*STATE, plain_name(local.name), key), value)

    def _is_sharded(self, reader: ChunkReader, key: Key, local: Held) -> bool:
        return reader.entries[key].shape == list(local.shape) and key[3] not in _COUNTS

    def _are_alike(self, reader: ChunkReader, saved: Mapping[str, list[Key]]) -> bool:
        """Return whether all parameters have taken the same steps, so that one flat parameter can stand for them."""
        summaries = set()
        for name, keys in saved.items():
            # Sharded tensors may differ. Only the other values, such as the step count, are compared.
            local = self._updated[name]
            values = [
                (key[3], self._is_sharded(reader, key, local) or _format_value(reader.value(key))) for key in keys
            ]
            summaries.add(str(sorted(values)))
        return len(summaries) <= 1

    def _load_tensor_state(
        self, reader: ChunkReader, saved: Mapping[str, list[Key]], parameter: torch.Tensor, fresh: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Load the optimizer state of one tensor, reusing the memory of any existing state."""
        state: dict[str, Any] = {}
        for local, view in self._find_held(parameter):
            for key in saved[local.name]:
                field = key[3]
                if not self._is_sharded(reader, key, local):
                    if field not in state:
                        state[field] = reader.value(key, parameter.device)
                    continue
                if field not in state:
                    existing = fresh.get(field)
                    is_reusable = isinstance(existing, torch.Tensor) and existing.shape == parameter.shape
                    state[field] = existing if is_reusable else torch.zeros_like(parameter, dtype=reader.dtype(key))
                reader.fill_(key, local.shard(view(state[field])))
        return state


def _format_value(value: Any) -> str:
    return repr(value.tolist() if isinstance(value, torch.Tensor) else value)
