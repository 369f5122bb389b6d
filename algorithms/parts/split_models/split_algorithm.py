"""The base class of algorithms whose workers together hold one model."""

from abc import ABC
from dataclasses import dataclass
from typing import Any, ClassVar

from algorithms.base import Algorithm
from algorithms.parts.step.gradient import GradientAlgorithm


@dataclass(frozen=True)
class SplitAlgorithm(GradientAlgorithm, ABC):
    """An algorithm whose workers each hold a part of one model, and take every optimizer step together.

    A subclass that inherits no `train` is a new algorithm, for which `tracks_state` and `uses_standard_step` default to
    True. Plain class attributes cannot give these defaults: `Algorithm` resets the first flag in every subclass, and
    the second in one that defines `train`.
    """

    synchronous: ClassVar[bool] = True
    splits_model: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True

    def __init_subclass__(cls, **options: Any) -> None:
        inherits_train = any("train" in vars(base) for base in cls.__mro__[1:] if base is not Algorithm)
        if not inherits_train:
            for flag in ("tracks_state", "uses_standard_step"):
                setattr(cls, flag, vars(cls).get(flag, True))  # a value in the body of the subclass stays
        super().__init_subclass__(**options)
