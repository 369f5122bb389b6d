"""The steps that wrap every `Problem.build_model`, so that neither problems nor algorithms have to do them.

1. The global generators are seeded for the call, and restored after it. All workers get the same initial model, and a
   `torch.manual_seed(seed)` in `build_model` does not give them the same dropout masks. Threads build in turn.
2. The rank that builds a model watches its buffers and attributes, for snapshots: `worker.observe` gets only a vector.
3. Recurrent layers keep their weights where the algorithm puts them. On a GPU, `flatten_parameters` would move them out
   of the flat vector that the optimizer updates.
4. With `weights.load` the model gets the weights of that file.
5. A user's model is copied if two builds share layers (`model_copies.py`).
6. The wrappers of `torch.compile` are removed, and their modules are compiled in place (`compiled.py`).
7. `hardware.tf32` holds again, in case the constructor has set the switches of torch.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import fields
from functools import partial, wraps
from typing import Any

import torch
from torch import nn

from harness.environment.cuda_switches import renew_tf32
from harness.state.attributes import AttributeRoles, ModuleAttributes
from harness.state.buffers import Buffers, ChangedBuffers
from harness.state.compiled import has_wrappers, remove_wrappers_
from harness.state.contents import ModelContents
from harness.state.loss_state import RankLoss
from harness.state.random_streams import GENERATORS_LOCK, forked_generators
from harness.state.statistics import mark_statistics_
from harness.state.watched_parameters import watched_parameters
from harness.state.weights import load_weights_
from twinclock_imports.users_modules import is_ours


class BuiltModels:
    """Watches the buffers and attributes of the models that one rank has built.

    Args:
        off_the_clock: returns a context that takes no run time.
        frozen_too: whether to watch frozen parameters; see `ChangedBuffers`.
        attributes_too: whether to watch the modules' other attributes, and the model's contents, for checkpoints.
        roles: those of the attributes of a user's model, which snapshots then have; None for any other model.
        loss: the rank's own loss, whose state snapshots have too.
    """

    def __init__(
        self,
        off_the_clock: Callable[[], AbstractContextManager[Any]],
        frozen_too: bool,
        attributes_too: bool = False,
        roles: AttributeRoles | None = None,
        loss: RankLoss | None = None,
    ) -> None:
        self._loss = loss
        self._saves = attributes_too
        self._roles = roles
        self._attributes: list[ModuleAttributes] = []  # one for each model, if its attributes are watched
        self._seeds: list[int] = []  # the seeds of these models
        self._has_begun = False
        self._device = torch.device("cpu")  # where a checkpoint's buffers go if they cannot be restored in place
        self._off_the_clock = off_the_clock
        self._frozen_too = frozen_too
        self._by_seed: dict[int, list[ChangedBuffers]] = {}  # the watched models, by the seed they were built with
        self.contents: ModelContents | None = None  # the first model's tensors, for checkpoints
        self.elsewhere: set[str] = set()  # the paths of the modules that only other stages of a pipeline run

    def watching(self) -> AbstractContextManager[None]:
        """Return a context in which every model that this thread builds is watched."""
        return _set_variable(_of_this_rank, self)

    def add(self, model: nn.Module, seed: int, device: torch.device | None = None) -> None:
        """Watch the buffers of a new model. Pass `device` if the parameters are not on their device yet."""
        watched = self._by_seed.setdefault(seed, [])
        if self._saves or self._roles is not None:
            with self._off_the_clock():
                self._attributes.append(ModuleAttributes(model, self._roles, is_split=not self._frozen_too))
            self._seeds.append(seed)
        if self._saves:
            self._device = device or next(model.parameters()).device
            with self._off_the_clock():
                self.contents = self.contents or ModelContents(model, seed, is_split=not self._frozen_too)
        has_buffers = any(module._buffers for module in model.modules())
        if has_buffers or not all(weight.requires_grad for weight in model.parameters()):
            with self._off_the_clock():
                watched.append(ChangedBuffers(model, self._frozen_too))

    def begin_training(self) -> None:
        """End the algorithm's set-up, whose changes to attributes are no state. Later calls do nothing."""
        if self._attributes and not self._has_begun:
            with self._off_the_clock():
                for attributes in self._attributes:
                    attributes.begin_training(self.elsewhere)
        self._has_begun = True

    def changed(self) -> dict[int, Buffers]:
        """Return copies of the changed buffers and attributes, by seed. Of models with one seed, the first wins."""
        changed: dict[int, Buffers] = {}
        for seed, watched in self._by_seed.items():
            copies: dict[str, torch.Tensor] = {}
            for model_buffers in reversed(watched):
                copies |= model_buffers.copies()
            changed[seed] = copies
        for seed, attributes in reversed(list(zip(self._seeds, self._attributes, strict=True))):
            changed[seed] = {**changed[seed], **attributes.encode_for_snapshot()}
        of_loss = {} if self._loss is None else self._loss.encode_for_snapshot()
        return {seed: {**buffers, **of_loss} for seed, buffers in changed.items()}

    def changed_in_first(self) -> Buffers:
        """Return copies of the changed buffers for the seed of the first model."""
        return next(iter(self.changed().values()), {})

    def attributes_of_first(self) -> dict[str, Any]:
        """Return the `ModuleAttributes.state_dict` of the first model."""
        if not self._attributes:
            return {"changed": {}, "encoded": {}, "extra": {}}
        return self._drop_other_stages(self._attributes[0].state_dict())

    def state_dict(self) -> dict[str, Any]:
        """Return the models' changed state, except their trainable parameters."""
        buffers = {}
        for seed, watched in self._by_seed.items():
            buffers[seed] = [model_buffers.copies() for model_buffers in watched]
        attributes = [self._drop_other_stages(of_model.state_dict()) for of_model in self._attributes]
        return {"buffers": buffers, "attributes": attributes}

    def merged(self, states: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
        """Build this rank's `state_dict` from those that ranks saved in another layout. Earlier `states` win."""
        buffers: dict[int, list[dict[str, Any]]] = {}
        attributes: dict[str, dict[str, Any]] = {"changed": {}, "encoded": {}, "extra": {}}
        for state in reversed(states):  # only the first model of each list is taken
            for seed, copies in state["buffers"].items():
                of_first = copies[0] if copies else {}
                local = {name: copy for name, copy in of_first.items() if name.rpartition(".")[0] not in self.elsewhere}
                buffers.setdefault(seed, [{}])[0].update(local)
            if state["attributes"]:
                for key, by_path in self._drop_other_stages(state["attributes"][0]).items():
                    attributes[key] |= by_path
        return {"buffers": buffers, "attributes": [attributes]}

    def _drop_other_stages(self, attributes: Mapping[str, Any]) -> dict[str, Any]:
        """Return a `ModuleAttributes.state_dict` without the modules that only other pipeline stages run."""
        local = {}
        for key, by_path in attributes.items():
            local[key] = {path: state for path, state in by_path.items() if path not in self.elsewhere}
        return local

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore the models that have been built so far. Models built later, between batches, start afresh."""
        for seed, watched in self._by_seed.items():
            for buffers, copies in zip(watched, state["buffers"][seed], strict=False):
                buffers.load_(copies, self._device)
        for attributes, saved in zip(self._attributes, state["attributes"], strict=False):
            attributes.load_state_dict(saved, self._device)


_of_this_rank: ContextVar[BuiltModels | None] = ContextVar("built models", default=None)
_is_building = ContextVar("is building", default=False)


def changed_buffers() -> dict[int, Buffers]:
    """Return `BuiltModels.changed` of the calling rank."""
    models = _of_this_rank.get()
    return {} if models is None else models.changed()


@contextmanager
def keep_built_models() -> Iterator[None]:
    """Run a block that leaves the buffers of the calling rank's models as they are. Models built in it go unwatched."""
    models = _of_this_rank.get()
    with ExitStack() as stack:
        for watched in () if models is None else models._by_seed.values():
            for buffers in watched:
                stack.enter_context(buffers.kept())
        stack.enter_context(unwatched())
        yield


def run_elsewhere(paths: Iterable[str]) -> None:
    """Record which modules of the calling rank's model only other pipeline stages run."""
    if (models := _of_this_rank.get()) is not None:
        models.elsewhere.update(paths)


def unwatched() -> AbstractContextManager[None]:
    """Return a context for throw-away models, whose buffers must not get into snapshots."""
    return _set_variable(_of_this_rank, None)


def seeded_and_watched(build_model: Callable[..., nn.Module]) -> Callable[..., nn.Module]:
    """Wrap a problem's `build_model` in the steps that this module's docstring lists."""
    is_users = not is_ours(build_model.__module__)

    @wraps(build_model)
    def build(problem: Any, device: torch.device, seed: int, *arguments: Any, **options: Any) -> nn.Module:
        if _is_building.get():  # a nested call through `super()`
            return build_model(problem, device, seed, *arguments, **options)
        with _set_variable(_is_building, True), GENERATORS_LOCK.get(), forked_generators(seed):
            make = partial(build_model, problem, device, seed, *arguments, **options)
            model = problem._model_copies.build(make, "build_model") if is_users and not problem.is_fake else make()
        renew_tf32()
        if isinstance(model, nn.Module) and not problem._old_ways.keeps_wrappers and has_wrappers(model):
            problem._model_copies.note_wrappers()
            model = remove_wrappers_(model)
        for layer in model.modules() if isinstance(model, nn.Module) else ():
            if isinstance(layer, nn.RNNBase):
                vars(layer)["flatten_parameters"] = _leave_parameters
        mark_statistics_(model, problem.pooled_buffers or ())
        if problem._weights_file is not None and str(device) != "meta":
            load_weights_(model, problem._weights_file, hint=_suggest_default_reading(problem))
        if _of_this_rank.get() is not None and str(device) != "meta" and not problem.is_fake:
            watch(model, seed)
        return model

    return build


def _suggest_default_reading(problem: Any) -> str:
    """Return a clause with the settings that read a problem's files as a run without them does; "" if it does so."""
    overrides = []
    for field in fields(problem):
        if not field.metadata.get("is_reading_option") or field.name in problem._inert_settings:
            continue
        if getattr(problem, field.name) != field.metadata["default"]:
            overrides.append(f"problem.{field.name}={json.dumps(field.metadata['default'])}")
    return f"and add {' '.join(overrides)} if that run used it or lacks the setting" if overrides else ""


def watch(model: nn.Module, seed: int, device: torch.device | None = None) -> None:
    """Let the calling rank watch a new model. Pass `device` if the parameters are not on their device yet."""
    if (models := _of_this_rank.get()) is not None:
        models.add(model, seed, device)
        if (watched := watched_parameters()) is not None:
            watched.add(model)


def building_unwatched(loss: Callable[..., torch.Tensor]) -> Callable[..., torch.Tensor]:
    """Wrap a problem's `loss`, so that a model built inside it, such as a teacher, stays out of snapshots."""

    @wraps(loss)
    def unwatched_loss(*arguments: Any, **options: Any) -> torch.Tensor:
        with unwatched():
            return loss(*arguments, **options)

    return unwatched_loss


def _leave_parameters() -> None:
    """Do nothing. This replaces `RNNBase.flatten_parameters`."""


@contextmanager
def _set_variable(variable: ContextVar[Any], value: Any) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
