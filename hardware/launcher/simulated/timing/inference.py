"""Let operators under `torch.inference_mode` cost what they do under `torch.no_grad`.

Autograd's dispatch keys decompose composite operators such as `linear`, `to` and `item`. Inference mode skips these
keys, so the modes that charge operators would see calls for which they have no price.
"""
# mypy: disable-error-code="method-assign, assignment"

from functools import cache
from typing import Any

import torch

from hardware.launcher.simulated.ranks.engine import in_main_thread
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.patching import patch
from harness.environment.torch_private import require

_COMPOSITE = torch.DispatchKey.CompositeImplicitAutograd
_OWN_KERNELS = torch.DispatchKey.CPU, torch.DispatchKey.CUDA, torch.DispatchKey.CompositeExplicitAutograd


class Decomposes(DispatchMode):
    """A mode that passes the parts of composite operators to the modes below it."""

    supports_higher_order_operators = True

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if types or not _is_composite(func):  # `types` has the tensor subclasses among the arguments
            return func(*args, **(kwargs or {}))
        # With the key ADInplaceOrView, the views among the parts know their bases. `_op_dk` runs one key's kernel.
        with self, torch._C._SetExcludeDispatchKeyGuard(torch.DispatchKey.ADInplaceOrView, False):
            return func._op_dk(_COMPOSITE, *args, **(kwargs or {}))


def install() -> None:
    """Let each block of inference mode in the main thread decompose its operators, for good."""
    enter = torch.inference_mode.__enter__
    leave = torch.inference_mode.__exit__

    def enter_and_decompose(block: Any) -> None:
        require("inference mode in a simulated script")  # refuses a torch that lacks the private names used here
        enter(block)
        block._decomposes = Decomposes().__enter__() if block.mode and in_main_thread() else None

    def leave_both_modes(block: Any, *error: Any) -> None:
        if block._decomposes is not None:
            block._decomposes.__exit__(*error)
        leave(block, *error)

    patch(torch.inference_mode, "__enter__", enter_and_decompose)
    patch(torch.inference_mode, "__exit__", leave_both_modes)


@cache
def _is_composite(operator: Any) -> bool:
    if getattr(operator, "namespace", "") != "aten":
        return False
    has_kernel = torch._C._dispatch_has_kernel_for_dispatch_key
    return has_kernel(operator.name(), _COMPOSITE) and not any(has_kernel(operator.name(), key) for key in _OWN_KERNELS)
