"""The numbers that an operator on a CPU changes, as pointers, so that compiled code can charge it without the GIL."""

from ctypes import POINTER, Structure, c_double, c_int64

KEPT_CHARGES = 8192  # as in `signatures.cpp`; a charge replaces an older one in its slot


class KnownCharge(Structure):
    """The seconds of equal calls. Only compiled code reads and writes it. The key 0 marks an empty slot."""

    _fields_ = (("key", c_int64), ("seconds", c_double))


class ChargeTally(Structure):
    """The numbers with which `signatures.cpp` repeats `Processor.charge`. Both add in the same order, and so agree.

    Attributes:
        uncharged, local_s: point to these fields of the rank's `Activity`.
        computed_until_s: the end of the last interval of computing. Compiled code only extends that interval.
        since_exchange_s, since_collective_s: the processor's compute time since its last exchange and collective.
        charges: `KEPT_CHARGES` slots, which all ranks with the same kind of device and the same factor share.
        factor: the factor of all prices.
        last_pass: the last backward pass whose start was charged.
        repeat_s: the seconds of later calls that equal the one just charged; negative if Python must charge them too.
    """

    _fields_ = (
        ("uncharged", POINTER(c_int64)),
        ("local_s", POINTER(c_double)),
        ("computed_until_s", POINTER(c_double)),
        ("since_exchange_s", POINTER(c_double)),
        ("since_collective_s", POINTER(c_double)),
        ("charges", POINTER(KnownCharge)),
        ("factor", c_double),
        ("last_pass", c_int64),
        ("repeat_s", c_double),
    )
