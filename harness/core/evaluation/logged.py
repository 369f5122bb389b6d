"""Keeps what a user's metrics pass to `wandb.log` in the run's folder, from where W&B gets it with the rows.

An evaluation after n samples writes `logged/n.json`, and its pictures go to `logged/media/`. So it may take place in
any process, and before the W&B run has begun.

What an algorithm passes to `wandb.log` goes to its worker instead, which measures the numbers.
"""

import json
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import asdict, dataclass, field
from functools import cache, partial
from pathlib import Path
from types import ModuleType
from typing import Any

from harness.environment.after_import import after_import
from harness.environment.patching import patch

FOLDER = "logged"

# This has one function while `catch_logs` is active. It is global, as `wandb.log` is.
_redirections: list[Callable[[ModuleType], None]] = []
_rank_log: ContextVar[Callable[[Mapping[str, Any]], None] | None] = ContextVar("the rank's log", default=None)


@dataclass(frozen=True)
class Logged:
    """The values that metrics have logged during one evaluation.

    Args:
        values: the keys and values, as W&B stores them in a row.
        files: the files that these values name, relative to the folder `logged`.
    """

    values: dict[str, Any] = field(default_factory=dict)
    files: list[str] = field(default_factory=list)


@contextmanager
def catch_logs(folder: Path | None = None, samples: int | None = None) -> Iterator[None]:
    """Let `wandb.log` and `wandb.run.log` work in this block. Of nested blocks, the outermost decides where logs go.

    Args:
        folder: the run's folder; None to discard what is logged.
        samples: the value of `progress/sample` in the row that is being evaluated; None to discard too.
    """
    if _redirections:
        yield
        return
    _watch_import()
    own = None if folder is None or samples is None else folder / FOLDER
    with ExitStack() as stack:
        _redirections.append(partial(_redirect, stack, own, samples or 0))
        stack.callback(_redirections.clear)
        if "wandb" in sys.modules:
            _redirect_if_active(sys.modules["wandb"])
        yield


@contextmanager
def send_logs_to(log: Callable[[Mapping[str, Any]], None], caller: type = object) -> Iterator[None]:
    """Pass to `log` what this thread gives to `wandb.log` in the block, outside of evaluations.

    Args:
        caller: a class whose modules may have bound the function earlier, with `from wandb import log`.
    """
    _watch_import()
    if "wandb" in sys.modules:
        _route_log(sys.modules["wandb"])
        _route_imported_log(sys.modules["wandb"].log, caller)
    token = _rank_log.set(log)
    try:
        yield
    finally:
        _rank_log.reset(token)


def read_logged(folder: Path | None, samples: object) -> Logged:
    """Return what was logged in a run's folder at the evaluation after this number of samples, which may be nothing."""
    try:
        return Logged(**json.loads((folder / FOLDER / f"{samples}.json").read_bytes())) if folder else Logged()
    except (OSError, ValueError, TypeError):
        return Logged()


def copy_logged_files(folder: Path | None, samples: object, destination: Path) -> list[str]:
    """Copy the files of one evaluation into a W&B run's folder of files, and return their relative paths."""
    copied = []
    for name in read_logged(folder, samples).files:
        source = Path(folder or "", FOLDER, name)
        if source.is_file() and source.resolve().is_relative_to(Path(folder or "").resolve()):
            (destination / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, destination / name)
            copied.append(name)
    return copied


@cache
def _watch_import() -> None:
    """Prepare for a metric or an algorithm that imports wandb inside its function."""
    if "wandb" not in sys.modules:
        after_import("wandb", _prepare_wandb)


def _prepare_wandb(wandb: ModuleType) -> None:
    _route_log(wandb)
    _redirect_if_active(wandb)


def _route_log(wandb: ModuleType) -> None:
    """Let `wandb.log` find the calling rank. This lasts, since ranks that share a process end at different times."""
    if getattr(wandb, "run", "absent") is None and getattr(wandb.log, "func", None) is not _log_for_rank:
        vars(wandb)["log"] = partial(_log_for_rank, wandb.log)


def _route_imported_log(routed: Any, caller: type) -> None:
    """Replace the original `wandb.log` by the routed one in the modules of a class and of its base classes."""
    if getattr(routed, "func", None) is not _log_for_rank:
        return
    for cls in caller.__mro__:
        names = getattr(sys.modules.get(cls.__module__), "__dict__", {})
        names.update({name: routed for name, value in list(names.items()) if value is routed.args[0]})


def _log_for_rank(original: Callable[..., None], data: Mapping[str, Any], *more: Any, **options: Any) -> None:
    """Log for the calling rank, whose rows have axes of their own in place of `step`. Other callers see no change."""
    log = _rank_log.get()
    if log is None:
        original(data, *more, **options)
    else:
        log(data)


def _redirect_if_active(wandb: ModuleType) -> None:
    if _redirections and getattr(wandb, "run", "absent") is None:  # a run that the user has begun keeps its logs
        _redirections[0](wandb)


def _redirect(stack: ExitStack, folder: Path | None, samples: int, wandb: ModuleType) -> None:
    from harness.core.evaluation import wandb_media  # noqa: PLC0415 - imports wandb, which most runs never need

    run = wandb_media.FolderRun(folder, samples)
    stack.callback(lambda: _save(Logged(run.values, run.files), folder, samples))
    stack.enter_context(wandb_media.use_own_temporary_folder())
    stack.enter_context(patch(wandb, "run", run))
    stack.enter_context(patch(wandb, "log", run.log))


def _save(logged: Logged, folder: Path | None, samples: int) -> None:
    if folder is not None and logged.values:
        folder.mkdir(exist_ok=True)
        (folder / f"{samples}.json").write_text(json.dumps(asdict(logged)), "utf-8")
