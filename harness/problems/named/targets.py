"""Makes the objects that a YAML file names by `_target_`, with Hydra's `instantiate`."""

import inspect
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from hydra._internal.utils import _locate  # unlike `get_object`, `_locate` does not log its errors
from hydra.errors import InstantiationException
from hydra.utils import instantiate

from harness.data_files import reads
from harness.errors import TwinclockError, UserError, require
from harness.hidden_devices import explain_hidden_devices
from harness.libraries import LIBRARIES
from harness.signatures import read_signature
from harness.state.seeded_imports import seed_import
from twinclock_imports.users_modules import NameClash

Target = dict[str, Any] | str | None  # a mapping with `_target_` and arguments, or only the dotted name
_LIBRARIES = (*LIBRARIES, f"{Path(__file__).parents[2]}/")  # how the paths of files that are not the user's begin


def imported(target: Target, field: str) -> dict[str, Any]:
    """Import every class and function that a setting names, and return the setting as a mapping.

    Modules are imported before anything is made, since they may seed generators and create tensors of their own.
    """
    node = target if isinstance(target, dict) else {"_target_": target}
    require(bool(node.get("_target_")), field, "must name a class or function by `_target_: module.Name`", target)
    _import_all(node, field)
    return node


def make(node: dict[str, Any], field: str) -> Any:
    """Call the class or function of a mapping with its arguments, which may have a `_target_` of their own."""
    with reported(f"{field}={node['_target_']} cannot be made", "correct its arguments or its code"):
        return instantiate(node, _convert_="all")


def make_object(node: dict[str, Any], field: str) -> Any:
    """Return the object that a mapping names: an instance of a class, a function's result, or a partial function."""
    target = _locate(node["_target_"])
    if node.keys() == {"_target_"} and (not callable(target) or hasattr(type(target), "compute")):
        return target  # it is an instance already; those of torchmetrics are callable, and are known by `compute`
    is_called_now = inspect.isclass(target) or _is_complete(target, node)  # else Hydra only binds the arguments
    return make({"_partial_": not is_called_now, **node}, field)


def make_function(node: dict[str, Any], field: str) -> Callable:
    """Return the result of `make_object`, which must be callable."""
    function = make_object(node, field)
    require(callable(function), field, "must name a function, or a class whose objects can be called", node["_target_"])
    return function


@contextmanager
def reported(what: str, fix: str | Callable[[BaseException], str]) -> Iterator[None]:
    """Turn an error into the `UserError` "what (the error, at the last line of the user's own code): fix"."""
    try:
        yield
    except TwinclockError:
        raise
    except Exception as error:
        cause: BaseException = error
        while cause.__cause__ and _is_wrapper(cause):
            cause = cause.__cause__
        if isinstance(cause, NameClash | UserError):
            raise UserError(f"{what}: {cause}") from error
        frames = traceback.extract_tb(cause.__traceback__)
        user_frames = [frame for frame in frames if not frame.filename.startswith(_LIBRARIES)]
        where = f" in {user_frames[-1].filename} line {user_frames[-1].lineno}" if user_frames else ""
        fix = explain_hidden_devices(cause) or (fix(cause) if callable(fix) else fix)
        raise UserError(f"{what} ({type(cause).__name__}{where}: {' '.join(str(cause).split())}): {fix}") from error


def _is_wrapper(error: BaseException) -> bool:
    """Return whether an error is one of Hydra's around the real one, or has no message."""
    if isinstance(error, ImportError):
        return error.name is None  # Python's own has a name, and its cause only marks the line of a lazy import
    return isinstance(error, InstantiationException) or not str(error).strip()


def _import_all(node: Any, field: str) -> None:  # imports each `_target_` in a nesting of dicts and lists
    for key, child in node.items() if isinstance(node, dict) else enumerate(node):
        if key == "_target_":
            fix = "write module.Name, with a module that is installed or in the folder of --config-dir"
            with reported(f"{field}._target_={child} cannot be imported", fix):
                reads.watch(child)  # record the files that the user's code reads from now on
                with seed_import(str(child).rpartition(".")[0]):  # the argument is the name of the target's module
                    _locate(child)
        elif isinstance(child, dict | list):
            _import_all(child, f"{field}.{key}")


def _is_complete(function: Callable, node: dict[str, Any]) -> bool:
    """Return whether a mapping gives a function all the arguments that it needs."""
    try:
        signature = read_signature(function)
        signature.bind(*node.get("_args_", ()), **{key: node[key] for key in node if not key.startswith("_")})
    except TypeError, ValueError:
        return False
    return all(parameter.kind != parameter.VAR_POSITIONAL for parameter in signature.parameters.values())  # no `*args`
