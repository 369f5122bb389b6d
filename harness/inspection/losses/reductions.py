"""Watches a loss reduce tensors to scalars, and records the denominator of each reduction.

cross_entropy(scores, labels)         a mean; its count is the labels that are not ignored, or their class weights
errors.mean()                         a mean; its count is the elements
(errors * mask).sum() / mask.sum()    a sum, and then a divisor
"""

import inspect
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Any, Literal, NamedTuple

import torch
from torch import Tensor
from torch.nn import functional
from torch.overrides import TorchFunctionMode

from harness.inspection.eager import eager
from harness.inspection.losses.sites import LossSites, Site, caller
from harness.signatures import read_signature

Kind = Literal["mean", "sum", "divisor"]

CLASS_LOSSES = ("cross_entropy", "nll_loss", "linear_cross_entropy")
_ELEMENTWISE = "mse l1 smooth_l1 huber soft_margin hinge_embedding margin_ranking poisson_nll gaussian_nll".split()  # noqa: SIM905
_BY_ROW = "cosine_embedding multi_margin multilabel_margin multilabel_soft_margin triplet_margin".split()  # noqa: SIM905
_LOSSES = {*CLASS_LOSSES, "binary_cross_entropy", "binary_cross_entropy_with_logits", "kl_div", "ctc_loss"}
_LOSSES |= {f"{name}_loss" for name in (*_ELEMENTWISE, *_BY_ROW, "triplet_margin_with_distance")}
_DIVISIONS = {"div", "div_", "divide", "true_divide", "__truediv__", "__itruediv__"}
_READS = {"item", "__bool__", "__int__", "__float__"}  # calls that give Python a tensor's value
_SELECTIONS = {"masked_select", "nonzero", "__getitem__"}  # calls that may select elements by a mask
_CLAMPS = {"clamp", "clamp_", "clamp_min", "clamp_min_", "clip", "maximum", "max"}  # these may raise a count of 0 to 1
_CASTS = {"to", "float", "double", "type", "type_as"}
_OVER_ELEMENTS = {"mean", "nanmean", "sum", "nansum"}
_WATCHED = {*_LOSSES, *_DIVISIONS, *_READS, *_SELECTIONS, *_CLAMPS, *_CASTS, *_OVER_ELEMENTS}

_thread = threading.local()  # its `reductions` is the `Reductions` that watches the thread, for `outside_of_loss`


class LabelledCall(NamedTuple):
    """The arguments of a cross entropy or NLL loss on class labels. `scores` is None for `linear_cross_entropy`."""

    scores: Tensor | None
    labels: Tensor
    ignored: int
    weights: Tensor | None

    def denominator(self) -> float:
        """Return the denominator of the loss's mean."""
        counted = self.labels != self.ignored
        contributions = counted if self.weights is None else self.weights.double()[self.labels[counted].long()]
        return float(contributions.sum())

    def denominator_on_device(self) -> Tensor:
        """Return the denominator as a float64 scalar on the device, without synchronizing."""
        counted = self.labels != self.ignored
        if self.weights is None:
            return counted.sum(dtype=torch.float64)
        return (self.weights.double()[self.labels.long() * counted] * counted).sum(dtype=torch.float64)


@dataclass
class Reduction:
    """One call that has reduced a tensor to a scalar, or divided a scalar.

    Args:
        count: the denominator of a mean, the number of elements of a sum, or the divisor. It is a tensor with
            `leaves_on_gpu` of `Reductions`.
        used: the number actually divided by. It is 1 if `count` is 0, so that an empty mean is not nan.
        node: the node of the result in the autograd graph; None if it has no gradient.
        code: the code object of the calling function.
        is_loss: whether the call is one of torch's losses.
        reads_values: whether the count comes from the values of a tensor, apart from ignored labels.
        count_dtype: the dtype to which the user's code has rounded the count, as in `mask.bfloat16().sum()`.
    """

    kind: Kind
    count: Any
    used: Any
    value: Tensor
    node: Any
    code: Any
    is_loss: bool = False
    reads_values: bool = False
    labelled: LabelledCall | None = None
    count_dtype: torch.dtype = torch.float64


class Reductions(TorchFunctionMode):
    """Records the reductions of one computation of a loss, which runs inside `watching()`.

    Args:
        in_model: whether to watch the model's forward pass too, if the problem calls it separately from the loss.
        pooled: given a site, returns a value to replace its result or its divisor; None to leave it.
        leaves_on_gpu: whether the count of a classification loss stays a GPU tensor, so that the host does not wait.

    Attributes:
        found: the reductions, in the order of their calls.
        labelled: the calls of classification losses, with any reduction.
        selecting: the functions that have selected elements by a mask.
        branching: the functions that have read a tensor's value in Python.
    """

    def __init__(
        self,
        in_model: bool = True,
        pooled: Callable[[Site], float | None] = lambda site: None,
        leaves_on_gpu: bool = False,
    ) -> None:
        super().__init__()
        self._leaves_on_gpu = leaves_on_gpu
        self.in_model = in_model
        self._pooled = pooled
        self._sites = LossSites()
        self.found: dict[Site, Reduction] = {}
        self.labelled: list[LabelledCall] = []
        self.selecting: set[Any] = set()
        self.branching: set[Any] = set()
        self._entered = ExitStack()
        self._clamped = list[Tensor]()  # the results of clamping a scalar 0, and their casts
        self._counted_none = False  # whether a sum of integers has been 0 since the last division

    @contextmanager
    def watching(self) -> Iterator[Reductions]:
        """Watch the calling thread. Compiled code runs eagerly meanwhile, since its calls would not be seen."""
        self._start()
        try:
            yield self
        finally:
            self._entered.close()

    def _start(self) -> None:
        self._entered.callback(setattr, _thread, "reductions", None)
        self._entered.enter_context(eager())
        _thread.reductions = self._entered.enter_context(self)

    def __torch_function__(self, func: Callable, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:  # noqa: C901 - one case for each kind of call
        name = getattr(func, "__name__", "")
        kwargs = kwargs or {}
        if name not in _WATCHED or not (args and isinstance(args[0], Tensor)) or args[0].is_meta:
            return func(*args, **kwargs)
        if name in _READS:
            self.branching.add(caller().f_code)
            if name == "__bool__":
                self._sites.note_branch()
        elif name in _SELECTIONS:
            if name != "__getitem__" or any(map(_is_mask, args[1] if isinstance(args[1], tuple) else args[1:])):
                self.selecting.add(caller().f_code)
        elif name in _CLAMPS or name in _CASTS:
            is_zero = args[0].dim() == 0 and name in _CLAMPS and bool(args[0] == 0)
            if is_zero or self._is_clamped(args[0]):
                self._clamped.append(result := func(*args, **kwargs))
                return result
        elif name in _LOSSES and func is getattr(functional, name, None):
            return self._run_loss(func, _signature(func).bind(*args, **kwargs))
        elif name in _OVER_ELEMENTS:
            return self._run_mean_or_sum(func, args, kwargs)
        elif name in _DIVISIONS and args[0].is_floating_point():
            return self._run_division(func, args, kwargs)
        return func(*args, **kwargs)

    def _run_loss(self, func: Callable, bound: inspect.BoundArguments) -> Tensor:
        """Compute one of torch's losses, and record it if it reduces to a scalar."""
        bound.apply_defaults()
        name = func.__name__
        arguments = bound.arguments
        labelled = None
        if name in CLASS_LOSSES and not arguments["target"].is_floating_point():
            ignored = -100 if arguments["ignore_index"] is None else arguments["ignore_index"]
            scores = None if "linear_weight" in arguments else arguments["input"]
            self.labelled.append(labelled := LabelledCall(scores, arguments["target"], ignored, arguments["weight"]))
        if arguments.get("reduce") is False or arguments["reduction"] == "none":
            return func(*bound.args, **bound.kwargs)
        kind: Kind = "sum" if arguments["reduction"] == "sum" or arguments.get("size_average") is False else "mean"
        takes_weights = labelled is not None or name in ("mse_loss", "l1_loss")
        weighted = takes_weights and kind == "mean" and arguments["weight"] is not None
        if labelled and kind == "mean":
            if self._leaves_on_gpu and labelled.labels.is_cuda:
                return self._run_mean_on_gpu(func, bound, labelled)
            count = labelled.denominator()
        elif weighted:
            count = float(arguments["weight"].detach().double().sum())
        else:
            count = _count_loss_elements(name, arguments)
        if count == 0:  # the mean of an empty tensor is nan
            arguments["reduction"] = "sum"
        value = func(*bound.args, **bound.kwargs)
        site = self._sites.of_call(name)
        used = count or 1
        return self._record(site, kind, count, used, value, is_loss=True, reads_values=weighted, labelled=labelled)

    def _run_mean_on_gpu(self, func: Callable, bound: inspect.BoundArguments, labelled: LabelledCall) -> Tensor:
        """Compute a mean over labels as their sum divided by their count, which stays on the GPU."""
        count = labelled.denominator_on_device()
        bound.arguments.update({key: None for key in ("size_average", "reduce") if key in bound.arguments})
        bound.arguments["reduction"] = "sum"
        total = func(*bound.args, **bound.kwargs)
        used = count + (count == 0)
        value = (total / used).to(total.dtype)
        weighted = labelled.weights is not None
        site = self._sites.of_call(func.__name__)
        return self._record(site, "mean", count, used, value, is_loss=True, reads_values=weighted, labelled=labelled)

    def _run_mean_or_sum(self, func: Callable, args: tuple, kwargs: dict) -> Tensor:
        """Compute a tensor's mean or sum, and record it if it is a scalar float."""
        name = func.__name__
        elements = args[0]
        value = func(*args, **kwargs)
        if value.dim():
            return value
        if not value.is_floating_point():
            self._counted_none |= bool(value == 0)
            return value
        count = float((~elements.isnan()).sum()) if name == "nanmean" else elements.numel()
        kind: Kind = "sum" if name.endswith("sum") else "mean"
        value = value if count else elements.nansum()  # 0 in place of the nan of an empty mean
        return self._record(self._sites.of_call(name), kind, count, count or 1, value, reads_values=name == "nanmean")

    def _run_division(self, func: Callable, args: tuple, kwargs: dict) -> Tensor:
        """Divide, and record the divisor of a scalar. Its count is 0 if the loss has raised an empty count to 1."""
        numerator = args[0]
        divisor = args[1] if len(args) == 2 and not kwargs else None
        is_scalar = isinstance(divisor, Tensor) and divisor.dim() == 0 and not divisor.requires_grad
        if numerator.dim() or not (is_scalar or isinstance(divisor, int | float)):
            return func(*args, **kwargs)
        site = self._sites.of_call("div")
        count = float(divisor)  # type: ignore[arg-type]
        used = count or 1.0
        may_be_python_count = not is_scalar and caller().f_code in self.branching | self.selecting  # as from `.item()`
        may_be_from_max = may_be_python_count and count == 1
        if self._is_clamped(divisor) or (may_be_from_max and (self._counted_none or numerator == 0)):
            count = 0.0  # the divisor was count.clamp(min=1), or max(count, 1)
        self._counted_none = False
        value = func(numerator, self._pooled(site) or (divisor if count else used))
        dtype = divisor.dtype if isinstance(divisor, Tensor) and divisor.is_floating_point() else torch.float64
        return self._record(site, "divisor", count, used, value, reads_values=is_scalar, count_dtype=dtype)

    def _is_clamped(self, value: Any) -> bool:
        return any(clamped is value for clamped in self._clamped)

    def _record(self, site: Site, kind: Kind, count: Any, used: Any, value: Tensor, **details: Any) -> Tensor:
        """Record a reduction, and return its value, or else the pooled value with the same autograd graph."""
        code = caller().f_code
        self.found[site] = Reduction(kind, count, used, value.detach().clone(), value.grad_fn, code, **details)
        pooled = None if kind == "divisor" else self._pooled(site)
        return value if pooled is None else value - value.detach() + pooled


def outside_of_loss(function: Callable, /, *args: Any, **kwargs: Any) -> Any:
    """Call a model or read a batch, unwatched unless the model is known to compute terms of the loss."""
    watcher = getattr(_thread, "reductions", None)
    if watcher is None or watcher.in_model:
        return function(*args, **kwargs)
    watcher._entered.close()
    try:
        return function(*args, **kwargs)
    finally:
        watcher._start()


def _count_loss_elements(name: str, arguments: Mapping[str, Any]) -> int:
    """Return a number that is proportional to the denominator of one of torch's losses."""
    inputs = next(iter(arguments.values()))
    if name == "ctc_loss":
        return inputs.shape[1] if inputs.dim() == 3 else 1
    return len(inputs) if arguments["reduction"] == "batchmean" and inputs.dim() else inputs.numel()


def _is_mask(index: Any) -> bool:
    return isinstance(index, Tensor) and index.dtype == torch.bool


_signature = cache(read_signature)
