"""Turns the failure of a model of transformers, in a pass without values, into one sentence."""

from collections.abc import Iterator
from contextlib import contextmanager
from traceback import walk_tb
from types import FrameType

from harness.errors import TwinclockError, UserError

_NEEDS_VALUES = ("DataDependentOutputException", "DynamicOutputShapeException")  # errors of torch's fake tensors
_NOT_THE_MODEL = ("torch.distributed.", "hardware.")  # errors of these packages, such as timeouts, pass unchanged


@contextmanager
def refusing_failures(problem: object) -> Iterator[None]:
    """Turn an error in transformers' code of the model that `problem.model` names into a `UserError`."""
    try:
        yield
    except TwinclockError:
        raise
    except Exception as error:
        name = getattr(problem, "model", None)
        frames = [frame for frame, _ in walk_tb(error.__traceback__)]
        model_frames = [frame for frame in frames if _is_in(frame, "transformers.models.")]
        if not (model_frames and isinstance(name, str)) or _is_in(frames[-1], *_NOT_THE_MODEL):
            raise
        place = model_frames[-1].f_code.co_qualname
        if type(error).__name__ in _NEEDS_VALUES:
            fix = "train it with problem.fake=false, or predict a transformer of similar sizes"
            raise UserError(f"problem.model={name} reads values in {place}, which a prediction lacks: {fix}") from error
        reason = " ".join(str(error).split()).partition(". ")[0].rstrip(".")[:200] or type(error).__name__
        fix = "check its config.json and problem.dtype, or predict a transformer of similar sizes"
        raise UserError(f"problem.model={name} fails in {place} ({reason}): {fix}") from error


def _is_in(frame: FrameType, *packages: str) -> bool:
    return frame.f_globals.get("__name__", "").startswith(packages)
