"""Charges the operators of a simulated GPU, which runs some of them together as one kernel."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any, Self, override

import torch
from torch import Tensor

from hardware.simulated.costs.counts.matmuls import first_matrix
from hardware.simulated.costs.counts.operands import tensors
from hardware.simulated.costs.gpu.cuda_operators import REPLACEMENTS, Call
from hardware.simulated.costs.gpu.fusion import Fusion, is_fusible
from hardware.simulated.costs.gpu.kernels import UNFUSED
from hardware.simulated.costs.gpu.partial_fusion import PARTIAL, NamedKernels
from hardware.simulated.costs.metering import OperatorMeter
from hardware.simulated.costs.substitution import Substitution
from hardware.simulated.torch_tools.operators import ALIAS, ALLOCATE, wraps_others
from harness.environment.torch_private import FakeTensor
lazy from hardware.simulated.costs.compute import Charge, Made, Roofline

_NO_KERNEL = {*ALLOCATE, "promote_types", "result_type", "can_cast"}  # these do not end a fused kernel
_ADD = torch.ops.aten.add_.Tensor


class GpuMeter(OperatorMeter):
    """A meter that knows the kernels of `cuda_operators.py` and, with `Roofline.fused`, those of `fusion.py`.

    Each operator is treated in one of three ways. It is free if `charged_as` has set one price for its whole block or
    autograd node. It joins the open kernel if fusion is on and can take it. Otherwise `OperatorMeter` charges it alone.

    Attributes:
        is_fusing: whether elementwise operators and reductions are fused now.
        is_compiled: whether compiled code runs now, which is fused in full even if `Roofline.fused` is "partial".
        fuses_attention: whether `scaled_dot_product_attention` is one kernel.
        has_values: whether fake tensors stand for tensors with values, and so get the same operators.
    """

    def __init__(
        self,
        roofline: Roofline,
        charge: Charge,
        read: Callable[[], None],
        free: Callable[[], bool],
        made: Made | None,
    ) -> None:
        substitution = self._substitution = Substitution("seconds on the simulated GPU", self._charge_kernel)
        super().__init__(roofline, charge, read, lambda: substitution.is_hidden or free(), made)
        self.is_fusing = bool(roofline.fused)
        self.is_compiled = False
        self.has_values = False
        self._named = NamedKernels() if roofline.fused == PARTIAL else None  # chooses the operators to fuse
        self.fuses_attention = roofline.kernels is None or roofline.kernels.attention != UNFUSED
        self._fusion = Fusion(self._run_fused, made or (lambda _: None))
        self._exits = ExitStack()
        # For `_fuse_accumulation`: the storage of the result and the seconds of the last matmuls of a backward pass.
        self._matmuls = deque[tuple[int, float]](maxlen=2)

    def __enter__(self) -> Self:
        self._exits.enter_context(self.prepared())
        return super().__enter__()

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> None:
        if kind is None:
            self.end_kernel()
        self._exits.close()
        super().__exit__(kind, error, traceback)

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if self._substitution.has_prices and self._substitution.charge_priced_node():
            with self.hidden():
                return super().__torch_dispatch__(func, types, args, kwargs)
        if not self.is_fusing or func.namespace == "prim":
            return super().__torch_dispatch__(func, types, args, kwargs)
        is_chosen = self._named is None or self.is_compiled or self._named.include(args)
        if func.is_view or func in ALIAS or self._free():
            return super().__torch_dispatch__(func, types, args, kwargs)
        if types and any(map(wraps_others, types)):
            return NotImplemented  # a DTensor, for example, then calls operators on its parts
        return self._fuse(func, types, args, kwargs or {}, is_chosen)

    @override
    def prepared(self) -> AbstractContextManager[None]:
        return REPLACEMENTS.charge_to(self)

    @property
    @override
    def skips(self) -> Callable[[], bool]:
        substitution = self._substitution
        return lambda: (substitution.has_prices and substitution.charge_priced_node()) or self._free()

    def end_kernel(self, *needed: Tensor) -> None:
        """Charge the fused operators so far, and let them write these tensors to memory."""
        if self.is_fusing:
            self._fusion.finish(tensors(needed).values())

    def switch(self, is_compiled: bool) -> None:
        """Begin or end the operators of a function that a script has compiled."""
        always = bool(self._roofline.fused)
        if not is_compiled and (self.is_compiled or not always):
            self.end_kernel()
        self.is_fusing = always or is_compiled
        self.is_compiled = is_compiled
        self._fusion.postpones = is_compiled

    @contextmanager
    def fusing(self) -> Iterator[None]:
        """Fuse the operators of a block, whatever `Roofline.fused` says."""
        before = self.is_fusing, self.is_compiled
        self.is_fusing = self.is_compiled = True
        try:
            yield
            self.end_kernel()
        finally:
            self.is_fusing, self.is_compiled = before

    def hidden(self) -> AbstractContextManager[None]:
        """Return a context whose operators cost nothing."""
        return self._substitution.hidden()

    def predicts(self, tensor: Tensor) -> bool:
        """Return whether a tensor belongs to a prediction, and so needs neither values nor the CPU's operators."""
        return isinstance(tensor, FakeTensor) and not self.has_values

    def charged_as(self, run: Callable[[], Tensor], inputs: Sequence[Any], forward: Call, backward: Call) -> Tensor:
        """Return `run()`, and charge two calls in place of its operators and of their backward pass."""
        if self._free():
            return run()
        self.end_kernel(*tensors(inputs).values())
        self._charge_kernel(self._roofline.operator_s(forward[0], forward[1], {}, forward[2]))
        with self.hidden():
            output = run()
        if output.grad_fn is not None:
            backward_s = self._roofline.operator_s(backward[0], backward[1], {}, backward[2])
            self._substitution.price_backward(tensors(inputs).values(), (output,), backward_s)
        return output

    def _fuse(self, func: Any, types: Any, args: tuple, kwargs: dict, is_chosen: bool) -> Any:
        """Run an operator. Add it to the open fused kernel if it `is_chosen` and fusible; else charge it alone."""
        operands = tensors((*args, *kwargs.values())).values()
        name = func.overloadpacket.__name__
        is_scalar = operands and not any(tensor.dim() for tensor in operands)  # such as an optimizer's step counter
        is_scalar_work = is_scalar and (name == "_local_scalar_dense" or func is _ADD or "foreach" in name)
        if name in _NO_KERNEL or is_scalar_work:
            return super().__torch_dispatch__(func, types, args, kwargs)
        if not (is_chosen and is_fusible(func) and _is_on_device(operands, kwargs)):
            self._fusion.end(operands)
            output = super().__torch_dispatch__(func, types, args, kwargs)
            # Remember a matmul of a backward pass, whose result may be added to a gradient next.
            if is_chosen and first_matrix(name) is not None and torch._C._current_graph_task_id() != -1:
                seconds = self._roofline.operator_s(func, args, kwargs, output)
                self._matmuls.append((output.untyped_storage()._cdata, seconds))
            return output
        output = func(*args, **kwargs)
        if not (func is _ADD and self._fuse_accumulation(*args[:2])):
            self._matmuls.clear()
            self._fusion.add(func, args, kwargs, output)
        return output

    def _fuse_accumulation(self, gradient: Tensor, term: Any) -> bool:
        """Return whether a matmul of the backward pass adds its result to a gradient itself, and charge it for that.

        It then reads and writes the gradient while it computes (Megatron-LM's gradient accumulation fusion).
        """
        matmul_s = dict(self._matmuls).get(term.untyped_storage()._cdata) if isinstance(term, Tensor) else None
        if matmul_s is None:
            return False
        move_s = 2 * gradient.nbytes / self._roofline.memory_bytes_per_s
        if move_s > matmul_s:
            self._charge(0.0, move_s - matmul_s)
        return True

    def _run_fused(self, moved_bytes: int) -> None:
        seconds = self._roofline.kernel_latency_s + moved_bytes / self._roofline.memory_bytes_per_s
        self._charge(self._launch_s(_ADD), seconds)  # an addition stands for the launch of any kernel

    def _charge_kernel(self, seconds: float) -> None:
        self.end_kernel()
        self._charge(self._launch_s(_ADD), seconds)


def end_kernel(*needed: Tensor) -> None:
    """Call `GpuMeter.end_kernel` of the calling thread, if it has one: before a collective, or a look at the clock."""
    if (meter := getattr(REPLACEMENTS.thread, "meter", None)) is not None:
        meter.end_kernel(*needed)


def _is_on_device(operands: Any, options: dict) -> bool:
    """Return whether an operator's tensors have memory: those on "meta" only stand for shapes."""
    devices = [tensor.fake_device if isinstance(tensor, FakeTensor) else tensor.device for tensor in operands]
    return all(device is None or device.type != "meta" for device in (*devices, options.get("device")))
