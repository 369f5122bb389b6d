"""Saves one rank's part of the model and the optimizer, following the steps of `writing.py`.

| key | holds |
|---|---|
| model.<name> | the model's `state_dict`: the weights that would be evaluated |
| training.<name> | the weights at which a schedule-free optimizer trains |
| buffers.<name> | buffers that have changed and that the `state_dict` lacks, and encoded attributes |
| optimizer.state.<name>.<key>, optimizer.param_groups.<number>.<option> | the optimizer |
"""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any

import torch

from harness.core.checkpoints import observed
from harness.core.checkpoints.chunks import Key, Shard
from harness.core.checkpoints.named import GROUPS, MODEL, NamedState
from harness.core.checkpoints.observed import Snapshot
from harness.core.checkpoints.writing import Item, OfferKind, PieceWriter, assign, finish, joined_entries
from harness.state.buffers import Buffers
from harness.state.building import BuiltModels
from harness.state.contents import plain_name
from harness.state.evaluation_point import EvaluationPoint
from harness.state.loss_state import LOSS_STATE
from harness.state.stateful import plain
from harness.state.tensor_files import is_dense

TRAINING = "training"
BUFFERS = "buffers"


class ModelSaver:
    """Writes the entries of one rank. All ranks call `offer` and `write`; rank 0 also calls `assign` and `finish`.

    Args:
        point: the rank's optimizers whose weights to evaluate differ from their training weights.
        seed: the run's seed.
        are_replicas: whether each rank observes its own replica, so that the snapshots are averaged.

    Attributes:
        notes: on rank 0, the metadata that each rank has sent with its offer.
    """

    def __init__(
        self, rank: int, num_ranks: int, models: BuiltModels, point: EvaluationPoint, seed: int, are_replicas: bool
    ) -> None:
        self._rank = rank
        self._num_ranks = num_ranks
        self._models = models
        self._point = point
        self._seed = seed
        self._are_replicas = are_replicas
        self._writer = PieceWriter(rank)
        self._further: Iterator[Item] = iter(())  # on rank 0, the model from the snapshots; `assign` sets it
        self.notes: list[dict[str, Any]] = []

    def offer(
        self,
        folder: Path,
        named: NamedState | None,
        snapshot: Snapshot | None,
        own: Mapping[str, Any],
        part_states: Mapping[str, bool] | None = None,
    ) -> None:
        """Send rank 0 the list of tensors that this rank could write.

        Args:
            named: the algorithm's weights and optimizer by name; None if the model is saved from snapshots instead.
            snapshot: the rank's observed model, or only its buffers if `named` is given; None if it is not needed.
            own: the state that goes into the rank's own file.
            part_states: the rank's share of `Checkpoint.part_states`.
        """
        weights = [] if named is None else list(self._list_weights(named))
        optimizer = [] if named is None else list(named.optimizer_items())
        changed = self._models.changed_in_first() if snapshot is None else snapshot.buffers
        buffers = list(self._list_buffers(changed))  # the buffers that training has changed
        attributes = self._models.attributes_of_first()  # the modules' other state, in the rank's first model
        extra = []  # the results of the modules' `get_extra_state`, under the names that `state_dict` gives them
        for path, state in attributes["extra"].items():
            extra_name = plain_name(f"{path}._extra_state".lstrip("."))
            extra.append(Item((MODEL, extra_name), _convert_extra_state(state), OfferKind.CHANGED))
        constant = self._list_constants(changed={item.key for item in buffers})
        if snapshot is not None:
            observed.leave(folder, self._rank, snapshot)  # writes it to a file, which rank 0 reads in `assign`
        snapshot_values = None if snapshot is None else snapshot.values
        note = {  # rank 0 gets this in `notes`
            "has_finite_weights": is_finite([[item.value for item in weights], snapshot_values]),
            "is_finite": is_finite([[item.value for item in optimizer], own, changed]),
            "groups": {} if named is None else named.groups(),
            "changed": [*changed, *chain(*attributes.values())],  # only their names
            # State in a rank's own file cannot be loaded in another layout.
            "unmovable": [name for name, state in own.items() if not _is_empty(state)],
            "part_states": part_states or {},
        }
        if named is None or snapshot is not None:
            buffers = []  # the snapshots provide them
        items = [*weights, *optimizer, *buffers, *extra, *constant]
        self._writer.offer(folder, items, note)

    def assign(self, folder: Path) -> None:
        """On rank 0, choose the rank that writes each piece, and prepare to write the observed model."""
        snapshots = observed.collected(folder, self._num_ranks)
        buffers = list(self._list_buffers(observed.buffers_of(snapshots, self._are_replicas)))
        self.notes = assign(folder, self._num_ranks, [item.key for item in buffers])
        self._further = self._list_observed_model(snapshots, buffers)

    def write(self, folder: Path) -> int:
        """Write the rank's chunks, and return their size in bytes."""
        return self._writer.write(folder, self._further)

    def finish(self, folder: Path) -> None:
        """On rank 0, write the parameter groups and the index files."""
        entries = joined_entries(folder, self._num_ranks)
        contents = self._models.contents
        names = {} if contents is None else contents.names  # maps each key of the `state_dict` to its first tied name
        layout = [] if contents is None else contents.layout
        trainable = [plain_name(slot.name) for slot in layout]
        # A tied tensor was written once, under its first name. Its other names get the same entry.
        entries |= {(MODEL, key): entries[MODEL, first] for key, first in names.items() if (MODEL, first) in entries}
        model_entries = {(MODEL, name): entries[MODEL, name] for name in names if (MODEL, name) in entries}
        entries = model_entries | entries  # this only reorders: the model comes first, in the order of its `state_dict`
        groups = self._join_groups(trainable)  # the ranks have keyed the groups by name, but the file numbers them
        entries = {_number_group(key, list(groups)): entry for key, entry in entries.items()}
        lists = [Item((*GROUPS, str(number), "params"), members) for number, members in enumerate(groups.values())]
        entries |= self._writer.write_more(folder, lists)
        first_changers: dict[str, int] = {}  # by name, the lowest rank that has changed a buffer or an attribute
        for rank in range(self._num_ranks):
            for name in self.notes[rank]["changed"]:
                first_changers.setdefault(name, rank)
        ranks_with_buffers = sorted({0, *first_changers.values()})
        index_fields = {"state_dict": list(names), "trainable": trainable, "ranks_with_buffers": ranks_with_buffers}
        finish(folder, entries, index_fields)

    def _list_weights(self, named_state: NamedState) -> Iterator[Item]:
        """Yield the weights that would be evaluated. If the optimizer trains other weights, yield those too."""
        weights = {plain_name(name): shard for name, shard in named_state.weights().items()}
        if not self._point.moves_weights:  # the usual case: the weights that train are those that would be evaluated
            yield from (Item((MODEL, name), shard) for name, shard in weights.items())
            return
        yield from (Item((TRAINING, name), shard) for name, shard in weights.items())
        with torch.no_grad(), self._point.entered():  # in this block, the parameters hold the weights to evaluate
            copies = [Item((MODEL, name), _copy_to_cpu(shard)) for name, shard in weights.items()]
        yield from copies

    def _list_constants(self, changed: Collection[Key]) -> list[Item]:
        """Return the frozen parameters and unchanged buffers. A rank above 0 has none if its model has another seed."""
        contents = self._models.contents
        if contents is None or (contents.seed != self._seed and self._rank > 0):
            return []
        untrained = contents.untrained(self._models.elsewhere)  # without the modules of other pipeline stages
        shards = {(MODEL, name): Shard(shape, pieces) for name, shape, pieces in untrained}
        return [Item(key, shard, OfferKind.CONSTANT) for key, shard in shards.items() if key not in changed]

    def _list_buffers(self, buffers: Buffers) -> Iterator[Item]:
        names = {} if self._models.contents is None else self._models.contents.names
        for wrapped_name, buffer in buffers.items():
            name = plain_name(wrapped_name)
            if name == LOSS_STATE:  # it is no part of the model, and each rank saves its own
                continue
            if is_dense(buffer) and names.get(name, name) == name:  # a tied buffer is saved only under its first name
                yield Item((MODEL if name in names else BUFFERS, name), Shard.whole(buffer), OfferKind.CHANGED)

    def _list_observed_model(self, snapshots: Sequence[Snapshot], buffers: Sequence[Item]) -> Iterator[Item]:
        """Yield the parameters that the snapshots give, unless they are shorter than the model, and then `buffers`."""
        if not snapshots or (contents := self._models.contents) is None:
            return
        first = snapshots[0]
        is_shard = first.part is not None
        includes_frozen = not is_shard and len(first.values) == contents.length
        layout = contents.full_layout if includes_frozen else contents.layout
        if layout and (is_shard or len(first.values) >= layout[-1].stop):
            with_values = [snapshot for snapshot in snapshots if len(snapshot.values)]  # others have only statistics
            for name, tensor in observed.parameters_of(with_values, layout):
                yield Item((MODEL, plain_name(name)), Shard.whole(tensor))
        yield from buffers

    def _join_groups(self, trainable: Sequence[str]) -> dict[str, list[str]]:
        """Return the parameters of each group over all ranks, in the order of the model."""
        members: dict[str, set[str]] = {}
        for note in self.notes:
            for group, names in note["groups"].items():
                members.setdefault(group, set()).update(map(plain_name, names))
        return {group: [name for name in trainable if name in members[group]] for group in sorted(members)}


def is_finite(state: Any) -> bool:
    """Return whether all tensors in nested containers are finite."""
    if isinstance(state, torch.Tensor):
        if not (is_dense(state) and state.is_floating_point()) or state.element_size() == 1:
            return True
        # Try the sum first: it needs no memory, but may overflow.
        return math.isfinite(state.sum()) or bool(state.isfinite().all())
    if isinstance(state, Mapping | list | tuple):
        return all(map(is_finite, state.values() if isinstance(state, Mapping) else state))
    return True


def _is_empty(state: Any) -> bool:
    if isinstance(state, Mapping | list | tuple):
        return all(map(_is_empty, state.values() if isinstance(state, Mapping) else state))
    return state is None


def _convert_extra_state(value: Any) -> Any:
    return Shard.whole(value) if is_dense(value) else plain(value, "get_extra_state()")


def _copy_to_cpu(shard: Shard) -> Shard:
    return Shard(shard.shape, [piece._replace(values=piece.values.to("cpu", copy=True)) for piece in shard.pieces])


def _number_group(key: Key, groups: Sequence[str]) -> Key:
    """Replace the name of a parameter group in a key by its index in `groups`. Other keys are unchanged."""
    return (*GROUPS, str(groups.index(key[2])), *key[3:]) if key[:2] == GROUPS else key
