"""Attributes of algorithms that only the first release read."""

from algorithms.base import Algorithm
from algorithms.coordinate_descent import CoordinateDescent, DualCoordinateDescent
from algorithms.sgd import SGD
from algorithms.svrg import SVRG


class _ByClass:
    """A class attribute whose value is that of the nearest listed ancestor."""

    def __init__(self, values: dict[type, object]) -> None:
        self._values = values

    def __get__(self, instance: object, owner: type) -> object:
        return next(self._values[each] for each in owner.__mro__ if each in self._values)


takes_all = _ByClass({Algorithm: False, SGD: True})
why_rows_stay = _ByClass(
    {
        Algorithm: "runs a kernel whose rows stay",
        CoordinateDescent: "visits columns, not rows",
        DualCoordinateDescent: "keeps a dual variable per sample, which stays where it is",
        SVRG: "keeps a slope per sample, which stays where it is",
    }
)
