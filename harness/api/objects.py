"""Turns a model and datasets that are Python objects into settings of `problem=custom`.

Workers load each object from a pickle that is named by its content. So equal objects give equal settings, and a run can
find its baseline and its real or simulated twin. cloudpickle also stores the classes that a notebook or script defines.
"""

import hashlib
import os
from collections.abc import Mapping
from inspect import isgeneratorfunction
from pathlib import Path
from typing import Any

import torch
from hydra.core.override_parser.types import Quote, QuotedString
from torch import nn

from harness.api import pickling
from harness.errors import UserError, require, unwritable
from harness.problems.streams.stream import is_stream


def as_settings(objects: Mapping[str, Any], folder: Path) -> list[str]:
    """Write objects into a folder, and return the settings that name them.

    Args:
        objects: the objects, by their keys in conf/problem/custom.yaml.

    Raises:
        UserError: if the model or the dataset is missing, or an object cannot be pickled.
    """
    model = objects.get("model")
    rule = "must be a torch.nn.Module, given with dataset="
    require(isinstance(model, nn.Module), "model=", rule, type(model).__name__)
    is_map = all(hasattr(objects.get("dataset"), name) for name in ("__getitem__", "__len__"))
    rule = "must be a map-style dataset or an IterableDataset, not its DataLoader"
    is_iterable = is_stream(objects.get("dataset")) or isgeneratorfunction(objects.get("dataset"))
    require(is_map or is_iterable, "dataset=", rule, type(objects.get("dataset")).__name__)
    assert isinstance(model, nn.Module)
    settings = ["problem=custom", f"problem.loss={__name__}.usual_loss"]
    dtypes = {str(parameter.dtype).removeprefix("torch.") for parameter in model.parameters()}
    if dtypes in ({"bfloat16"}, {"float64"}):  # all parameters have the same dtype, and it is not the default
        settings.append(f"problem.dtype={dtypes.pop()}")
    for name, argument in objects.items():
        if name == "loss" and isinstance(argument, str):  # "model", or a dotted name
            settings.append(f"problem.loss={argument}")
            continue
        reader = "iterated" if isgeneratorfunction(argument) else "loaded"  # the function below that loads the file
        path = str(write_object(name, argument, folder)).replace("${", r"\${")  # OmegaConf would interpolate "${"
        quoted_path = QuotedString(path, Quote.single).with_quotes()
        settings.append(f"++problem.{name}={{_target_:{__name__}.{reader},path:{quoted_path}}}")
    return settings


def loaded(path: str) -> Any:
    """Load a new copy of a pickled object. Its tensors are memory-mapped, so that workers share a dataset."""
    try:
        return torch.load(path, map_location="cpu", pickle_module=pickling, weights_only=False, mmap=True)
    except pickling.EarlierBytecode as error:
        saving = f"torch.save(OBJECT, {path!r}, pickle_module=cloudpickle)"
        fix = f"keep a copy of that file, create the same object again, and replace the file with {saving}"
        if Path(path).name.startswith("algorithm-"):
            fix = "repeat the call in Python, and pass algorithm= again"
        raise UserError(f"{path} has the bytecode of an earlier Python, which this one cannot run: {fix}") from error


def iterated(path: str) -> Any:
    """Load a pickled generator function, and return a new generator from it."""
    return loaded(path)()


def usual_loss(outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """Return the mean squared error for floating-point targets, and the cross entropy for classes."""
    loss = nn.functional.mse_loss if targets.is_floating_point() else nn.functional.cross_entropy
    fits_classes_last = outputs.dim() > 2 and outputs.shape[:-1] == targets.shape  # as in (batch, tokens, classes)
    if fits_classes_last and outputs[:, 0].shape != targets.shape:  # torch's (batch, classes, ...) wins if it fits too
        outputs = outputs.flatten(0, -2)
        targets = targets.flatten()
    return loss(outputs, targets)


def write_object(name: str, value: Any, folder: Path) -> Path:
    """Pickle the value of an argument into a file that is named by its content, and return that file."""
    unfinished = folder / f".{os.getpid()}.{id(value)}"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with unfinished.open("w+b") as file:  # given a path, torch would write its name into the file
            torch.save(value, file, pickle_module=pickling)
            file.seek(0)
            path = folder / f"{name}-{hashlib.file_digest(file, 'sha256').hexdigest()[:16]}.pt"
        if not path.exists():  # a new time stamp would make the baseline run again
            unfinished.replace(path)
        return path
    except OSError as error:
        raise UserError(unwritable(folder, error)) from error
    except Exception as error:  # pickling runs the object's own code
        fix = "open files and make locks or generators in __getitem__, __iter__ or forward, not in __init__"
        raise UserError(f"{name}= cannot be pickled for the workers ({error}): {fix}") from error
    finally:
        if unfinished.exists():
            unfinished.unlink()
