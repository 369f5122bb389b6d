"""Report where a script reads made-up values of fake tensors, and refuse to save such values to files."""
# mypy: disable-error-code="method-assign, assignment"

import io
import os
import pickle
import sys
from collections.abc import Callable
from functools import partial, wraps
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any

import torch

from hardware.launcher.common.steps import StepLimitReached
from hardware.launcher.simulated.fake import values
from harness.environment.after_import import after_import
from harness.environment.patching import patch
from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError
from harness.libraries import INSTALLED, STANDARD, shorten_path

# Reports name no file whose path begins with one of these: torch's, those in `hardware/`, and those like `<string>`.
_UNNAMED = (*(os.path.join(folder, "") for folder in (Path(torch.__file__).parent, Path(__file__).parents[3])), "<")
_SAVING = {  # module -> the functions in it that write tensors to files
    "safetensors.torch": ("save_file",),
    "torch.distributed.checkpoint": ("save", "async_save", "save_state_dict"),
}


class Reads:
    """The places at which one rank has read made-up values.

    Attributes:
        found: for each place, a description of the first value that it got, and the number of its reads.
    """

    def __init__(self) -> None:
        self.found: dict[str, tuple[str, int]] = {}
        self._last = self._last_shape = ""  # for `advice`: the latest read, and the latest read of a made-up shape

    def note(self, given: str) -> None:
        """Note that the calling code has received a made-up value, which `given` describes."""
        place = _describe_caller(sys._getframe())
        first, count = self.found.get(place, (given, 0))
        self.found[place] = first, count + 1
        self._last = f"{place} was given {given}"
        if given.startswith("shape"):
            self._last_shape = self._last

    def advice(self, error: Exception) -> str:
        """Return words to put behind the message of an error if a placeholder may have caused it, else nothing."""
        cause = self._last_shape if isinstance(error, torch.OutOfMemoryError) else self._last
        if not cause or isinstance(error, ImportError | NameError | OSError | SyntaxError):
            return ""
        return f" (a placeholder of --fake may have caused this: {cause}; try a small model without --fake)"

    def watch(self) -> None:
        """Replace, for good, the functions that read the memory of tensors without an operator."""
        tolist = torch.Tensor.tolist
        noting = self._wrap_read(tolist)  # it takes tensors on the CPU
        patch(torch.Tensor, "tolist", lambda tensor: noting(tensor.cpu()) if _is_made_up(tensor) else tolist(tensor))
        patch(torch.Tensor, "numpy", self._wrap_read(torch.Tensor.numpy))
        patch(torch, "save", _guard_save(torch.save))
        patch(torch.serialization, "save", torch.save)
        for module, names in _SAVING.items():
            after_import(module, partial(_refuse_saving, names=names))

    def _wrap_read(self, method: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap `tolist` or `numpy`, so that it notes reads of made-up values, and fills in missing values."""

        def read(tensor: torch.Tensor, **options: Any) -> Any:
            if not _is_made_up(tensor) or (tensor.is_cuda and not options.get("force")):
                return method(tensor, **options)  # without `force`, `numpy` raises its usual error for a GPU's tensor
            tensor = tensor.cpu()
            with _disable_current_modes():
                if values.state(tensor) == values.UNWRITTEN:
                    filled = torch.full(tensor.shape, values.stand_in(tensor.dtype), dtype=tensor.dtype)
                    tensor = filled.requires_grad_(tensor.requires_grad)
                sample = tensor.detach().flatten()[:1].sum()  # the first value, or 0 if the tensor is empty
                noun = "value" if tensor.numel() == 1 else "values"
                self.note(f"{tensor.numel():,} {noun} such as {sample.item()!r}")
                return method(tensor, **options)

        return read


def _describe_caller(frame: FrameType | None) -> str:
    """Return the user's line, after that of a library it called: e.g. "datasets/x.py:7, called at train.py:30,"."""
    library = ""
    while frame is not None:
        path = frame.f_code.co_filename
        if path.startswith(INSTALLED) and not path.startswith(_UNNAMED):  # an installed library; keep the innermost
            library = library or f"{shorten_path(path)}:{frame.f_lineno}"
        elif not path.startswith((*_UNNAMED, STANDARD)):  # nor is it Python's standard library, so it is the user's
            user_line = f"{os.path.relpath(path)}:{frame.f_lineno}"
            return f"{library}, called at {user_line}," if library else user_line
        if frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") == "__main__":
            break  # the frames further out are the launcher's
        frame = frame.f_back
    return library or "torch"


def _is_made_up(tensor: Any) -> bool:
    return type(tensor) in (torch.Tensor, torch.nn.Parameter) and values.state(tensor) != values.TRUE


class _MadeUpFinder(pickle.Pickler):
    """Searches an object for made-up tensors by pickling it: pickle calls `persistent_id` for everything inside."""

    has_found = False

    def persistent_id(self, thing: Any) -> int | None:
        if not isinstance(thing, torch.Tensor):
            is_opaque = torch.is_storage(thing) or (callable(thing) and not hasattr(thing, "state_dict"))  # not a model
            return 0 if is_opaque else None  # any id stops pickle from looking into the object, and None lets it
        self.has_found |= _is_made_up(getattr(thing, "_local_tensor", thing))  # a DTensor's local part
        return 0


def _refuse_saving(module: ModuleType, names: tuple[str, ...]) -> None:
    is_distributed = "checkpoint" in module.__name__  # torch.distributed.checkpoint may never save under --fake
    for name in vars(module).keys() & names:
        patch(module, name, _guard_save(getattr(module, name), always=is_distributed))


def _guard_save(save: Callable[..., Any], always: bool = False) -> Callable[..., Any]:
    """Wrap `save` to refuse made-up values, which could replace a real checkpoint. `always` refuses any values."""

    @wraps(save)
    def save_or_refuse(*arguments: Any, **options: Any) -> Any:
        passed = (*arguments, *options.values())
        is_in_memory = any(isinstance(argument, io.BytesIO) for argument in passed)  # as when pickle saves a tensor
        if is_in_memory or not (always or _holds_made_up(passed)):
            return save(*arguments, **options)
        if isinstance(sys.exception(), StepLimitReached):  # --steps has ended the script, which saves on its way out
            raise StepLimitReached
        raise UserError(
            "--fake has no values to save, and a checkpoint of made-up ones could replace a real one: turn the "
            "script's checkpoints off, or stop it earlier with --steps"
        )

    return save_or_refuse


def _holds_made_up(objects: tuple[Any, ...]) -> bool:
    with open(os.devnull, "wb") as nowhere:
        finder = _MadeUpFinder(nowhere)
        finder.dump([saved for saved in objects if not isinstance(saved, io.IOBase | ModuleType)])
    return finder.has_found
