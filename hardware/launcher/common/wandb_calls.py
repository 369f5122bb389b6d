"""Read the numbers that a script logs to Weights & Biases, and mark its W&B runs if they are simulated."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial, wraps
from numbers import Real
from typing import Any

import torch

from harness.environment.after_import import after_import
from harness.environment.patching import patch
from harness.environment.torch_private import _disable_current_modes

AXIS = "time/virtual_s"


@dataclass(frozen=True)
class Marks:
    """The labels and the time axis that a simulated rank adds to the W&B runs of its script.

    Args:
        config: the value of the key `twinclock` in the run's config.
        now_s: returns the virtual time, which each row gets under the key `AXIS`.
    """

    tags: Sequence[str]
    config: Mapping[str, Any]
    now_s: Callable[[], float]


def listen(logged: Callable[[dict[str, float]], None], marks: Marks | None = None) -> None:
    """Call `logged` with the numbers of each row that this process logs to W&B from now on, in any mode of W&B."""
    after_import("wandb", partial(_wrap_init, logged=logged, marks=marks))


def _wrap_init(wandb: Any, logged: Callable[[dict[str, float]], None], marks: Marks | None) -> None:
    init = getattr(wandb, "init", None)
    if init is None:  # W&B is not installed, and this is a folder of its runs
        return

    @wraps(init)
    def init_and_listen(*arguments: Any, **options: Any) -> Any:
        run = init(*arguments, **options)
        if not isinstance(run.log, _Log):  # W&B may return a run that it has returned before
            run.log = _Log(run.log, logged, marks)
            if marks is not None:
                run.tags = tuple(dict.fromkeys((*(run.tags or ()), *marks.tags)))
                run.config.update({"twinclock": dict(marks.config)}, allow_val_change=True)
                run.define_metric(AXIS)
        if wandb.run is run:
            patch(wandb, "log", run.log)
        return run

    patch(wandb, "init", init_and_listen)


@dataclass(frozen=True)
class _Log:
    """Replaces the method `log` of one W&B run."""

    log: Callable[..., Any]
    logged: Callable[[dict[str, float]], None]
    marks: Marks | None

    def __call__(self, data: Any, *arguments: Any, **options: Any) -> Any:
        if not isinstance(data, Mapping):
            return self.log(data, *arguments, **options)  # W&B reports the error itself
        added = {} if self.marks is None else {AXIS: self.marks.now_s()}
        result = self.log({**data, **added}, *arguments, **options)
        self.logged(dict(numbers(data)))
        return result


def numbers(data: Mapping[Any, Any], prefix: str = "") -> Iterator[tuple[str, float]]:
    """Yield the single numbers of a row with their keys; the keys of nested rows are joined by slashes.

    >>> dict(numbers({"train": {"loss": torch.tensor(0.5)}, "step": 3, "text": "a", "all": torch.ones(2)}))
    {'train/loss': 0.5, 'step': 3.0}
    """
    for key, value in data.items():
        if isinstance(value, Mapping):
            yield from numbers(value, f"{prefix}{key}/")
        elif isinstance(value, Real):
            yield f"{prefix}{key}", float(value)
        elif type(value) is torch.Tensor and value.numel() == 1 and not (value.is_meta or value.is_complex()):
            with _disable_current_modes():  # W&B has just read the value, which was already timed
                number = float(value.item())
            yield f"{prefix}{key}", number
