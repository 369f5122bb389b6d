"""The base class of algorithms whose workers together hold one model."""

from abc import ABC
from dataclasses import dataclass
from typing import Any, ClassVar

from algorithms.parts.step.gradient import GradientAlgorithm


@dataclass(frozen=True)
class SplitAlgorithm(GradientAlgorithm, ABC):
    """An algorithm whose workers each hold a part of one model, and take every optimizer step together.

    A class that derives directly from this one declares `tracks_state` and `reshards`, unless it sets them itself.
    """

    synchronous: ClassVar[bool] = True
    splits_model: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True

    def __init_subclass__(cls, **options: Any) -> None:
        if SplitAlgorithm in cls.__bases__:  # `Algorithm` does not let these two flags be inherited
            cls.tracks_state = vars(cls).get("tracks_state", True)
            cls.reshards = vars(cls).get("reshards", True)
        super().__init_subclass__(**options)
