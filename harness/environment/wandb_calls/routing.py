"""Lets `wandb.run`, `wandb.log` and their like lead to a stand-in while Twinclock calls a user's code.

Ranks and evaluations share a process, so the receiver is a context variable. wandb is changed only once someone else
has imported it. A real run that the user has begun keeps all calls, and the receiver gets its numbers too.

Each replacement is a `partial` of a function of this module, so its `func` shows whether a name is already replaced.
"""

import os
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial
from numbers import Real
from types import ModuleType
from typing import Any

from harness.environment.after_import import after_import
from harness.environment.wandb_calls.receivers import EarlyReceiver, Receiver, RefusingReceiver, flatten_values
from harness.environment.wandb_calls.stand_in import WITHOUT_EFFECT, StandInRun

EARLY = EarlyReceiver()
_FUNCTIONS = ("log", "use_artifact", "use_model", *WITHOUT_EFFECT)  # `wandb.finish` goes through `wandb.run` by itself
_receiver: ContextVar[Receiver | None] = ContextVar("the receiver of wandb's calls", default=None)
_of_ranks: list[Receiver] = []  # the receivers of the ranks that are running in this process
_lock = threading.RLock()
_CALLERS_CONTEXT = "context"  # under this key, torch gives autograd's threads the context variables of `backward()`


@contextmanager
def send_calls_to(receiver: Receiver, is_rank: bool = False) -> Iterator[None]:
    """Pass to a receiver the calls to wandb that this thread makes in the block.

    Args:
        is_rank: whether the block trains. Threads without a receiver are then told that their calls are lost.
    """
    token = _receiver.set(receiver)
    if is_rank:
        _of_ranks.append(receiver)
    try:
        route_wandb()
        yield
    finally:
        if is_rank:
            _of_ranks.remove(receiver)
        _receiver.reset(token)


def get_receiver() -> Receiver | None:
    """Return the receiver of the innermost block of `send_calls_to`, or None outside of them.

    A GPU's backward pass runs in a thread of autograd, which has the receiver of the thread that waits for it.
    """
    receiver = _receiver.get()
    native: Any = sys.modules.get("torch._C")
    if receiver is None and hasattr(native, "_is_key_in_tls") and native._is_key_in_tls(_CALLERS_CONTEXT):
        return native._get_obj_in_tls(_CALLERS_CONTEXT).get(_receiver)
    return receiver


def route_wandb() -> None:
    """Change wandb now, or as soon as it is imported. This lasts, since users bind names by `from wandb import log`."""
    if "wandb" in sys.modules:
        _route(sys.modules["wandb"])
    else:
        _watch_import()


@cache
def _watch_import() -> None:
    after_import("wandb", _route)


def _route(wandb: ModuleType) -> None:
    """Listen to the user's real run if there is one, and otherwise install the stand-in. Calls may be repeated."""
    names = vars(wandb)
    if "log" not in names:  # Python has imported a folder of runs that is named wandb, and not the library
        return
    with _lock:
        if names.get("run") is not None:
            _listen_to_run(names)
            return
        if "run" in names:  # `_replace_names` deletes it; wandb sets all its names again when a real run has finished
            _replace_names(names)
    if receiver := get_receiver():
        receiver.prepare()


def _replace_names(names: dict[str, Any]) -> None:
    """Let wandb's global names lead to the stand-in."""
    replacements: dict[str, Any] = {name: partial(_call_current_run, name) for name in _FUNCTIONS if name in names}
    replacements |= {"summary": _RUN.summary, "config": _RUN.config}
    if getattr(names["init"], "func", None) is not _init:
        replacements["init"] = partial(_init, names["init"])
    _rebind_names(names, replacements)
    if getattr(names.get("__getattr__"), "func", None) is not _find_attribute:
        names["__getattr__"] = partial(_find_attribute, names.get("__getattr__"))
    del names["run"]  # Python now asks `__getattr__` for it, until `wandb.init` sets it


def _rebind_names(names: dict[str, Any], replacements: Mapping[str, Any]) -> None:
    """Replace some of wandb's global names, also in the modules that have imported them already."""
    by_identity = {id(names[name]): replacement for name, replacement in replacements.items()}
    for module_name, module in list(sys.modules.items()):
        if type(module) is ModuleType and module_name.partition(".")[0] != "wandb":
            for name, value in list(vars(module).items()):
                if id(value) in by_identity:
                    vars(module)[name] = by_identity[id(value)]
    names.update(replacements)


def _listen_to_run(names: dict[str, Any]) -> None:
    """Let the run that the user has begun pass the numbers of its `log` and its summary on to the receiver."""
    run = names["run"]
    if getattr(run.log, "func", None) is _log_to_both:
        return
    run.log = partial(_log_to_both, run.log)
    _rebind_names(names, {"log": run.log})
    summary = getattr(run, "summary", None)
    if summary is not None and not isinstance(summary, dict):  # W&B's summary sets each item through `update`
        vars(summary)["update"] = partial(_update_both_summaries, summary.update)


def _log_to_both(log: Callable[..., None], /, data: Any, *arguments: Any, **options: Any) -> None:
    numbers = _select_numbers(data)
    log(data, *arguments, **options)
    if numbers:
        _RUN.log(numbers)


def _update_both_summaries(update: Callable[..., None], /, d: Any) -> None:  # W&B gives the argument this name
    update(d)
    _RUN.summary.update(_select_numbers(d))


def _select_numbers(data: Any) -> dict[str, Any]:
    """Return the values that this place records beside the user's run. A picture can belong to only one run."""
    if not (_find_receiver().records and isinstance(data, Mapping)):
        return {}
    values = flatten_values(data)
    return {key: value for key, value in values.items() if isinstance(value, Real) or getattr(value, "ndim", 1) == 0}


def _find_attribute(original: Callable[[str], Any] | None, name: str) -> Any:
    if name == "run":
        return _RUN if get_receiver() is not None or _is_beside_a_rank() else None
    if original is None:
        raise AttributeError(f"module 'wandb' has no attribute {name!r}")
    return original(name)


def _call_current_run(name: str, /, *arguments: Any, **options: Any) -> Any:
    return getattr(sys.modules["wandb"].run or _RUN, name)(*arguments, **options)


def _init(original: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    """Begin a real run only before training, where a user's code may need one to fetch its data."""
    receiver = get_receiver()
    if receiver is not None and receiver.records and sys.modules["wandb"].run is _RUN:
        return _RUN.init(*arguments, **options)
    token = _receiver.set(None)
    try:
        run = original(*arguments, **options)
    finally:
        _receiver.reset(token)
    if receiver is not None:  # the user's next line may bind `run.log`
        route_wandb()
    return run


def _find_receiver() -> Receiver:
    receiver = get_receiver()
    if receiver is None:
        return RefusingReceiver() if _is_beside_a_rank() else EARLY
    return receiver if receiver is EARLY or receiver.pid == os.getpid() else RefusingReceiver()


def _is_beside_a_rank() -> bool:
    """Return whether a rank may have started this thread. The main thread has to see W&B as it is, to end its run."""
    return bool(_of_ranks) and threading.current_thread() is not threading.main_thread()


_RUN = StandInRun(_find_receiver)
