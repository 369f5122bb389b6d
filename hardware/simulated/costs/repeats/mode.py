"""A dispatch mode that charges what its meter would, and prices each signature of an operator only once.

A signature is all that a call's price can depend on, such as its operator and its tensors' shapes and strides. The
compiled library of native.py runs the calls and numbers their signatures. Every call is still seen and charged, in its
order. Nothing is assumed about the next step, so models whose operators or shapes change get the same times as from the
meter alone. Calls that the library does not take go to the meter: those under another dispatch mode, on sparse tensors
or subclasses, of operators that are not ATen's, and those for which the host of a GPU may wait.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from typing import Any

from torch import Tensor

from hardware.simulated.costs.compute import Compute, Roofline
from hardware.simulated.costs.metering import DETACH, OperatorMeter, Price
from hardware.simulated.costs.repeats.native import UNNUMBERED, Native, native
from hardware.simulated.costs.repeats.tally import KEPT_CHARGES, ChargeTally, KnownCharge
from hardware.simulated.costs.synchronization import may_wait
from hardware.simulated.torch_tools.operators import ALIAS
from harness.environment.dispatch_mode import DispatchMode

KEPT_PRICES = 100_000  # for each kind of device; when there are more, all are forgotten

Prices = dict[int, Price]  # by the number of a signature


class KnownPrices:
    """The prices that the ranks of one run have found so far.

    Args:
        devices: the kinds of devices whose tensors have values. The library is compiled now if one of them needs it.
    """

    def __init__(self, devices: Iterable[Compute] = ()) -> None:
        self._native = native() if any(map(_is_priced_by_signature, devices)) else None
        self._prices: dict[tuple[int, bool], Prices] = {}  # by kind of device, and whether an optimizer is stepping
        self._charges = defaultdict[tuple[int, float], object](KnownCharge * KEPT_CHARGES)  # see `ChargeTally.charges`
        self._unpriced: list[Counter[str]] = []  # the `OperatorMeter.unpriced` of each rank

    def add_unpriced(self, calls: Counter[str]) -> None:
        """Let `count_unpriced` include the calls that a rank counts here."""
        self._unpriced.append(calls)

    def count_unpriced(self) -> Counter[str]:
        """Return the calls of all ranks to operators without a price of their own."""
        return sum(self._unpriced, Counter[str]())

    def of(
        self, compute: Compute, meter: AbstractContextManager[object], tally: ChargeTally | None = None
    ) -> AbstractContextManager[object]:
        """Return a context that charges the same as `meter`, which is the result of `compute.watch`.

        Args:
            tally: lets compiled code repeat charges by itself; None if a charge does more than add to its numbers.
        """
        if isinstance(meter, OperatorMeter):
            self.add_unpriced(meter.unpriced)
        if self._native is None or not _is_priced_by_signature(compute):
            return meter
        assert isinstance(meter, OperatorMeter)
        prices = [self._prices.setdefault((id(compute), is_stepping), {}) for is_stepping in (False, True)]
        if tally is not None:
            tally.charges = self._charges[id(compute), tally.factor]
        return _Repeating(self._native, meter, prices, tally).entered()


def _is_priced_by_signature(compute: Compute) -> bool:
    """Return whether equal calls cost the same. Fusion depends on the calls before, and a subclass may read values."""
    return type(compute) is Roofline and not compute.fused


class _Repeating(DispatchMode):
    """Charges the calls that the library reports by their numbers, and passes all others to the meter.

    The library runs a call, and then calls `_charge`. If the price is unknown or `_charge` raises, `_left` records
    that, and the library passes the same call to `__torch_dispatch__`, which prices it or raises. An operator that the
    library does not know yet comes there with nothing in `_left`, and is intercepted from then on.

    Args:
        prices: the known prices outside of an optimizer's step, and inside.
    """

    def __init__(self, library: Native, meter: OperatorMeter, prices: list[Prices], tally: ChargeTally | None) -> None:
        super().__init__()
        self._native = library
        self._meter = meter
        self._prices = prices
        self._tally = tally
        self._skips = meter.skips
        self._steps = meter.steps
        self._left: int | BaseException | None = None  # the number of a call that has run, or why charging it failed

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Charge the operators of the calling thread in a block."""
        sees_flags = self._meter.sees_views, self._meter.sees_waits
        watching = self._native.watching(self, self._charge, self._fail, *sees_flags, self._tally)
        with self._meter.prepared(), self, watching:
            yield

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        pending, self._left = self._left, None
        if pending is None:
            if func is DETACH and type(args[0]) is Tensor:  # autograd calls the mode itself, for each saved tensor
                self._skips()  # it is free, but may be the first operator of a node that has a price
                return args[0].detach()
            _intercept(self._native, func)
            return self._meter.__torch_dispatch__(func, types, args, kwargs)
        output = self._native.computed()
        if isinstance(pending, BaseException):
            raise pending
        price = self._meter.price(func, args, kwargs or {}, output)
        prices = self._prices[self._steps.is_stepping]
        if len(prices) == KEPT_PRICES:
            prices.clear()
        if pending != UNNUMBERED:
            prices[pending] = price
        self._meter.charge(price)
        return output

    def _charge(self, number: int) -> bool:
        """Charge a call that the library has run. Return False if its price is unknown, so that the mode gets it."""
        if self._skips():
            return True
        price = self._prices[self._steps.is_stepping].get(number)
        if price is None or (price.holds is not None and not price.holds()):
            self._left = number
            return False
        self._meter.charge(price)
        tally = self._tally
        if tally is not None and price.holds is None and not price.unpriced:  # compiled code may repeat this charge
            launch_s = self._meter.time_launch(price)
            tally.repeat_s = tally.factor * launch_s + tally.factor * (price.run_s or 0.0)
            tally.last_pass = self._meter.last_pass
        return True

    def _fail(self, error: BaseException) -> None:
        self._left = error


@cache
def _intercept(library: Native, operator: Any) -> None:
    if operator.namespace == "aten":
        library.intercept(operator, operator.is_view or operator in ALIAS, may_wait(operator))
