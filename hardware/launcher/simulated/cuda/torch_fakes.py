"""Count the memory of torch's own fake tensors, and run their functional collectives, if a script makes some."""
# mypy: disable-error-code="method-assign, assignment"

import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import cache, wraps
from pathlib import Path
from typing import Any

import torch

from hardware.launcher.simulated.cuda.library import NoGpus, library
from hardware.launcher.simulated.fake.mode import backend_of
from harness.environment.patching import patch
from harness.environment.torch_private import FakeTensor, FakeTensorMode, _disable_current_modes, tree_leaves
lazy from hardware.simulated.torch_backend import torch_fakes  # torch's pipelining takes a second to import

_TOOL_FOLDERS = Path(torch.__file__).parent, Path(__file__).parents[3]  # torch and hardware/
_NOT_THE_SCRIPTS = tuple(os.path.join(folder, "") for folder in _TOOL_FOLDERS)
# A fake tensor allocates nothing. So each fake storage on a GPU gets a ballast: a storage of the same size on the
# simulated GPU, which the allocator counts. It is never written, and so takes none of this machine's memory.
_BALLAST = "_twinclock_ballast"  # the attribute of a fake storage that holds its ballast
_for_good = ExitStack()  # contexts that are never left


def reserve_nothing() -> None:
    """Let tensors that are never written be larger than this machine's memory, if GPUs can be simulated."""
    with suppress(NoGpus):
        library().twinclock_reserve_nothing()


def watch() -> None:
    """Adapt each `FakeTensorMode` that the script makes from now on; those of torch itself only work out shapes."""
    init = FakeTensorMode.__init__

    @wraps(init)
    def init_and_adapt(mode: Any, *arguments: Any, **options: Any) -> None:
        init(mode, *arguments, **options)
        if not sys._getframe(1).f_code.co_filename.startswith(_NOT_THE_SCRIPTS):
            _adapt_torch()
            mode.dispatch = _wrap_dispatch(mode, mode.dispatch)

    patch(FakeTensorMode, "__init__", init_and_adapt)


@cache
def _adapt_torch() -> None:
    _for_good.enter_context(torch_fakes.adapted())


def _wrap_dispatch(mode: Any, dispatch: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a fake mode's `dispatch`, so that collectives reach the process group and results on GPUs get a ballast."""

    def call(func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if getattr(func, "namespace", "") == "_c10d_functional" and all(kind is FakeTensor for kind in types):
            with mode:  # `dispatch` would only make up a result, whereas the CPU's kernel calls the process group
                return func.redispatch(backend_of(torch.device("cpu")), *args, **(kwargs or {}))
        result = dispatch(func, types, args, kwargs or {})
        for leaf in (result,) if isinstance(result, torch.Tensor) else tree_leaves(result):
            if isinstance(leaf, FakeTensor) and leaf.fake_device.type == "cuda" and leaf.layout is torch.strided:
                _count_memory(leaf)
        return result

    return call


def _count_memory(tensor: Any) -> None:
    """Take as much of the GPU's memory as a fake tensor's storage has, for as long as that lives."""
    storage = tensor.untyped_storage()
    if not hasattr(storage, _BALLAST):
        _follow_resizes()
        with _disable_current_modes():
            ballast = torch.empty(storage.nbytes(), dtype=torch.uint8, device=tensor.fake_device)
        setattr(storage, _BALLAST, ballast.untyped_storage())


@cache
def _follow_resizes() -> None:
    """Let the GPU's memory follow storages that are resized, as FSDP's are."""
    reserve_nothing()
    resize = torch.UntypedStorage.resize_

    def resize_with_ballast(storage: torch.UntypedStorage, size_bytes: int) -> Any:
        if (ballast := getattr(storage, _BALLAST, None)) is not None:
            resize(ballast, 0)  # so that nothing is copied
            resize(ballast, size_bytes)
        return resize(storage, size_bytes)

    patch(torch.UntypedStorage, "resize_", resize_with_ballast)
