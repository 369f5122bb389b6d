"""The object that a user's code finds as `wandb.run`. It passes each call to the receiver of the calling place."""

import sys
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from functools import partial
from typing import Any, Self, override

from harness.environment.wandb_calls.receivers import PLACES, Receiver, flatten_values
from harness.errors import UserError

WORKS = f"wandb.log and wandb.summary work {PLACES}"
_UPLOADS = ("link_model", "log_artifact", "log_code", "log_model", "save")
# The methods of a run without which training can go on.
WITHOUT_EFFECT = (*_UPLOADS, "alert", "define_metric", "mark_preempting", "pin_config_keys", "unwatch", "watch")
_IN_YAML = "put the setting into the YAML file of your algorithm or problem, which W&B gets as its config"


class MissingInRun(UserError, AttributeError):
    """The user's code asks the stand-in for something that only a real W&B run has."""


class StandInRun:
    """A W&B run that can log and has a summary. Twinclock begins and finishes the real run."""

    disabled = False

    def __init__(self, find_receiver: Callable[[], Receiver]) -> None:
        self._find_receiver = find_receiver
        self.summary = _Summary(find_receiver)
        self.config = _Config(find_receiver)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        if name in WITHOUT_EFFECT:
            return partial(self._note_no_effect, name)
        if name == "settings":  # W&B's tables read these
            return sys.modules["wandb"].Settings(mode="offline")
        if name == "dir" and (folder := self._find_receiver().get_folder()):
            return folder
        raise MissingInRun(f"wandb.run has no {name} in code that Twinclock calls: {WORKS}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def init(self, *arguments: Any, **options: Any) -> Self:
        """Return this run in place of a new one."""
        if isinstance(options.get("config"), Mapping):
            self.config.update(options.pop("config"))
        if arguments or options:
            fix = "name the project and the like with the settings tracking.*"
            self._find_receiver().note(f"wandb.init returns Twinclock's run, and its arguments have no effect: {fix}")
        return self

    def log(self, data: Mapping[str, Any], step: int | None = None, commit: bool | None = None) -> None:
        """Record values. They join the run's next row, which has its own axes, whatever `step` and `commit` say."""
        if not isinstance(data, Mapping):
            raise UserError(f"wandb.log must be given a dict, got {type(data).__name__}")
        self._find_receiver().log_nested(data)

    def finish(self, *_: Any, **__: Any) -> None:
        """Do nothing, since other ranks and evaluations still need the run."""

    def _note_no_effect(self, name: str, /, *_: Any, **__: Any) -> None:
        self._find_receiver().note(f"wandb.{name} has no effect in code that Twinclock calls: {WORKS}")

    def _telemetry_callback(self, record: object) -> None:
        """Do nothing. W&B's classes report their use to `wandb.run` with this method."""


class _Items(MutableMapping[str, Any]):
    """A mapping whose items are attributes too, as in W&B's config and summary."""

    def __init__(self, find_receiver: Callable[[], Receiver]) -> None:
        self._find_receiver = find_receiver

    def _get_items(self) -> dict[str, Any]:
        raise NotImplementedError

    def __getitem__(self, key: str) -> Any:
        return self._get_items()[key]

    def __delitem__(self, key: str) -> None:
        del self._get_items()[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._get_items())

    def __len__(self) -> int:
        return len(self._get_items())

    def __contains__(self, key: object) -> bool:
        return key in self._get_items()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        try:
            return self[name]
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name: str, value: Any) -> None:
        if name.startswith("_"):
            object.__setattr__(self, name, value)
        else:
            self[name] = value

    @override
    def get(self, key: str, default: Any = None) -> Any:
        return self._get_items().get(key, default)

    @override
    def setdefault(self, key: str, default: Any = None) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    @override
    def update(self, values: Any = (), allow_val_change: bool | None = None) -> None:  # type: ignore[override]
        """Add the items of a mapping or of pairs, or the attributes of an object such as argparse's namespace."""
        super().update(getattr(values, "__dict__", values) if not hasattr(values, "keys") else values)


class _Summary(_Items):
    @override
    def _get_items(self) -> dict[str, Any]:
        return self._find_receiver().summary

    def __setitem__(self, key: str, value: Any) -> None:
        self._get_items()[key] = value
        for flat_key, flat_value in flatten_values({key: value}).items():
            self._find_receiver().set_summary(flat_key, flat_value)


class _Config(_Items):
    """Holds what the user's code of this process has put into it. The run's settings are fields of its components."""

    def __init__(self, find_receiver: Callable[[], Receiver]) -> None:
        super().__init__(find_receiver)
        self._items: dict[str, Any] = {}

    @override
    def _get_items(self) -> dict[str, Any]:
        return self._items

    @override
    def __getitem__(self, key: str) -> Any:
        if key not in self._items:
            raise MissingInRun(f"wandb.config has no {key} in code that Twinclock calls: {_IN_YAML}, and read it there")
        return self._items[key]

    def __setitem__(self, key: str, value: Any) -> None:
        self._items[key] = value
        self._find_receiver().note(f"what your code puts into wandb.config is not recorded: {_IN_YAML}")

    @override
    def get(self, key: str, default: Any = None) -> Any:
        if key not in self._items:
            self._find_receiver().note(f"wandb.config has no {key}, so its default is taken: {_IN_YAML}")
        return super().get(key, default)
