"""Users' own metrics, such as F1: plain functions, torchmetrics objects, and scikit-learn functions.

    a function               gets (outputs, targets) of all evaluated samples at once, on the CPU.
    a torchmetrics object    gets the same in pieces. A binary metric gets the probability of the second class.
    sklearn.metrics          gets the targets first, and then probabilities, outputs or classes, as the metric needs.

For classes, the outputs are scores of shape (labels, classes), and the targets are the labels that are not ignored. For
a table's regression, both are in the label's own unit. A result that is a mapping or a vector gives several keys, such
as `eval/f1_0`. A result that is nan is left out.
"""

import copy
import inspect
import math
from collections.abc import Callable, Mapping
from itertools import chain
from typing import Any

import torch
from torch import Tensor

from harness.environment.torch_private import tree_map
from harness.errors import UserError, require
from harness.problems.named.targets import imported, make, make_object, reported
from harness.signatures import read_signature

KEPT_BYTES = 2**31  # the most bytes of outputs kept for metric functions, which get all samples at once


def build_metrics(setting: Mapping[str, Any]) -> dict[str, Any]:
    """Build the metrics of `problem.metrics`, which has a `_target_` for each metric, or one that builds them all."""
    if "_target_" in setting:
        metrics = make(imported(dict(setting), "problem.metrics"), "problem.metrics")
    else:
        fields = {name: f"problem.metrics.{name}" for name in setting}
        metrics = {name: make_object(imported(setting[name], field), field) for name, field in fields.items()}
    rule = "must give each metric a name, as in {f1: ...}"
    require(hasattr(metrics, "items"), "problem.metrics", rule, type(metrics).__name__)
    for name, metric in metrics.items():
        require(name != "loss", "problem.metrics", "must not replace the loss: choose another name", name)
        is_metric = (callable(metric) or _is_accumulating(metric)) and not inspect.isclass(metric)
        rule = "must be a function, or an object with update, compute and reset"
        require(is_metric, f"problem.metrics.{name}", rule, metric)
    return dict(metrics.items())


class Measurement:
    """The metrics of one model on one dataset."""

    def __init__(self, metrics: Mapping[str, Any]) -> None:
        self._metrics: dict[str, Any] = {}
        for name, metric in metrics.items():
            self._metrics[name] = _copy_and_reset(name, metric) if _is_accumulating(metric) else metric
        self._batches: list[tuple[Any, Any]] = []  # the outputs and targets since the last `_update`
        self._bytes = 0  # their size

    def add(self, outputs: Any, targets: Any) -> None:
        """Add a batch. For a classifier, pass scores of shape (labels, classes) and the labels that are not ignored."""
        if not self._metrics or (isinstance(targets, Tensor) and not targets.numel()):
            return
        self._batches.append(tree_map(self._keep_on_cpu, (outputs, targets)))
        if self._bytes > KEPT_BYTES // 8 and all(map(_is_accumulating, self._metrics.values())):
            self._update()  # no metric needs all batches at once, so pass them on and free them well before the limit
        if self._bytes > KEPT_BYTES:
            fix = "lower problem.evaluated_samples, or use metrics of torchmetrics, which keep no outputs"
            raise UserError(f"problem.metrics would need more than {KEPT_BYTES / 1e9:.1f} GB of outputs: {fix}")

    def values(self, prefix: str = "") -> dict[str, float]:
        """Return the metrics by name. A mapping or a vector gives several entries, and NaN gives none."""
        numbers: dict[str, float] = {}
        outputs, targets = self._update()
        fix = "correct its arguments; a function of yours takes (outputs, targets)"
        for name, metric in self._metrics.items():
            with reported(f"problem.metrics.{name} fails", fix):
                score = metric.compute() if _is_accumulating(metric) else _call_metric(metric, outputs, targets)
                numbers |= _flatten_result(name, score)
        return {prefix + name: value for name, value in numbers.items() if math.isfinite(value)}

    def _keep_on_cpu(self, value: Any) -> Any:
        if not isinstance(value, Tensor):
            return value
        self._bytes += value.nbytes
        is_half_precision = value.is_floating_point() and value.itemsize == 2
        return value.detach().to("cpu", dtype=torch.float32 if is_half_precision else None)

    def _update(self) -> tuple[Any, Any]:
        """Join the batches so far, pass them to the torchmetrics objects, and return the joined outputs and targets."""
        if not self._batches:
            return None, None
        with reported("problem.metrics cannot join the outputs of batches", "give all samples one shape"):
            outputs, targets = tree_map(_join_parts, *self._batches, is_leaf=_are_texts)
        self._batches = []
        self._bytes = 0
        for name, metric in self._metrics.items():
            if _is_accumulating(metric):  # torchmetrics guesses anew in each call whether it gets logits, so call once
                with reported(f"problem.metrics.{name} fails", "correct its arguments, such as task and num_classes"):
                    metric.update(*_convert_for_torchmetrics(type(metric).__name__, outputs, targets))
        return outputs, targets


def _are_texts(value: Any) -> bool:
    return isinstance(value, list | tuple) and bool(value) and all(isinstance(item, str) for item in value)


def _join_parts(*parts: Any) -> Any:
    return list(chain.from_iterable(parts)) if _are_texts(parts[0]) else torch.cat(parts)


def _is_accumulating(metric: Any) -> bool:
    return all(hasattr(metric, name) for name in ("update", "compute", "reset"))  # as the objects of torchmetrics have


def _copy_and_reset(name: str, metric: Any) -> Any:
    """Return a reset copy of a metric that does not sync across ranks, since one process evaluates."""
    with reported(f"problem.metrics.{name} cannot be copied and reset", "correct its code"):
        fresh = copy.deepcopy(metric)
        fresh.reset()
    for module in fresh.modules() if isinstance(fresh, torch.nn.Module) else ():
        vars(module)["distributed_available_fn"] = lambda: False  # torchmetrics syncs only if this returns True
    return fresh


def _convert_for_torchmetrics(class_name: str, outputs: Any, targets: Any) -> tuple[Any, Any]:
    """Return the arguments for a torchmetrics class. Binary metrics take one probability per sample."""
    if class_name == "Perplexity":
        return outputs[None], targets[None]  # as a batch of one sequence
    if class_name.startswith("Binary") and _has_classes(outputs, targets):
        return outputs.softmax(1)[:, 1], targets
    if class_name.startswith("Multiclass") and targets.is_floating_point() and targets.shape == outputs.shape:
        return outputs, targets.argmax(1)  # convert soft labels to classes
    return outputs, (targets.long() if class_name.startswith(("Binary", "Multilabel")) else targets)


def _call_metric(metric: Callable, outputs: Any, targets: Any) -> Any:
    """Call a metric function. A scikit-learn function takes the labels first, and then classes or probabilities."""
    function = getattr(metric, "func", metric)  # look inside a `partial`
    module = getattr(function, "__module__", None) or ""
    if not module.startswith("sklearn."):
        return metric(outputs, targets)
    prediction_parameter = list(read_signature(function).parameters)[1]  # it follows `y_true`
    takes_scores = prediction_parameter in ("y_score", "y_proba") or function.__name__ == "log_loss"
    if _has_classes(outputs, targets):
        scores = outputs.softmax(1)[:, 1] if outputs.shape[1] == 2 else outputs.softmax(1)
        outputs = scores if takes_scores else outputs.argmax(1)
    elif "_regression" not in module:  # a metric of classes, for a model with one logit or probability per label
        scores = _convert_to_probabilities(outputs).reshape(targets.shape).squeeze(-1)
        outputs = scores if takes_scores else (scores > 0.5).long()
        targets = targets.squeeze(-1).long()
    return metric(targets.numpy(), outputs.numpy())


def _convert_to_probabilities(outputs: Tensor) -> Tensor:
    """Return the outputs, or their sigmoid if some lie outside of 0 .. 1, as torchmetrics does."""
    return outputs if bool(((outputs >= 0) & (outputs <= 1)).all()) else outputs.sigmoid()


def _has_classes(outputs: Any, targets: Any) -> bool:
    """Return whether the outputs are scores of at least two classes, and the targets are one label for each row."""
    if not (isinstance(outputs, Tensor) and isinstance(targets, Tensor)):
        return False
    return outputs.dim() == 2 and outputs.shape[1] > 1 and targets.dim() == 1


def _flatten_result(name: str, value: Any) -> dict[str, float]:  # "f1" and [0.5, 0.7] give {"f1_0": 0.5, "f1_1": 0.7}
    value = value.tolist() if hasattr(value, "tolist") else value
    if not isinstance(value, Mapping | list | tuple):
        return {name: float(value)}
    parts = value.items() if isinstance(value, Mapping) else enumerate(value)
    numbers: dict[str, float] = {}
    for key, part in parts:
        numbers |= _flatten_result(f"{name}_{key}", part)
    return numbers
