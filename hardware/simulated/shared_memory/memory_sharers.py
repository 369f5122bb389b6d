"""The sharers of each cache line, which are the cores that hold a copy of it, as a bit set in compiled code.

On a machine with up to 64 cores and no core complexes, the set is the word `lines.state[line].sharers`, and `wide` is
None. On other machines it is `wide[line]`, and `wide` has the shape (lines, words). It is an argument of its own, so
that numba compiles only the branch that a machine needs, and small machines pay nothing for large ones.
"""

import numpy as np

from hardware.simulated.shared_memory.core_cache import drop
from harness.kernels.native import inlined

WORD_BITS = 64


@inlined
def _find_bit(core):
    return np.uint64(1) << (np.uint64(core) % np.uint64(WORD_BITS))


@inlined
def _find_word(core):
    return np.int64(np.uint64(core) // np.uint64(WORD_BITS))


@inlined
def _find_lowest_core(bits):
    """Return the position of the lowest set bit in a word."""
    lowest = bits & ~(bits - np.uint64(1))  # only that bit, so a power of two
    return (np.float64(lowest).view(np.int64) >> 52) - 1023  # its exponent as a float64: 52 fraction bits, bias 1023


@inlined
def _mask_others(wide, line, word, core):
    """Return one word of a line's sharers, without the bit of `core`."""
    return wide[line, word] & ~_find_bit(core) if word == _find_word(core) else wide[line, word]


@inlined
def holds_line(lines, wide, line, core):
    """Return whether a core has a copy of a line."""
    if wide is None:
        return (lines.state[line].sharers & _find_bit(core)) != 0
    return (wide[line, _find_word(core)] & _find_bit(core)) != 0


@inlined
def has_other_sharers(lines, wide, line, core):
    """Return whether any other core has a copy of a line."""
    if wide is None:
        return (lines.state[line].sharers & ~_find_bit(core)) != 0
    others = np.uint64(0)
    for word in range(wide.shape[1]):
        others |= _mask_others(wide, line, word, core)
    return others != 0


@inlined
def holds_line_alone(lines, wide, line, core):
    """Return whether a core has the only copy of a line."""
    if wide is None:
        return lines.state[line].sharers == _find_bit(core)
    # Callers also pass a line's owner as `core`. That may be a socket's memory, which is numbered after the cores.
    is_core = core < len(lines.cached)
    return is_core and holds_line(lines, wide, line, core) and not has_other_sharers(lines, wide, line, core)


@inlined
def add_sharer(lines, wide, line, core, is_alone):
    """Record that a core has a copy of a line, and with `is_alone` that no other has."""
    if wide is None:
        sharers = lines.state[line].sharers
        lines.state[line].sharers = _find_bit(core) if is_alone else sharers | _find_bit(core)
        return
    if is_alone:
        for word in range(wide.shape[1]):
            wide[line, word] = 0
    wide[line, _find_word(core)] |= _find_bit(core)


@inlined
def remove_sharer(lines, wide, line, core):
    """Record that a core has evicted a line."""
    if wide is None:
        lines.state[line].sharers &= ~_find_bit(core)
    else:
        wide[line, _find_word(core)] &= ~_find_bit(core)


@inlined
def drop_other_copies(lines, wide, line, core):
    """Take a line out of the caches of its other sharers. The caller then records that `core` holds it alone."""
    if wide is None:
        others = lines.state[line].sharers & ~_find_bit(core)
        while others:
            drop(lines.cached, _find_lowest_core(others), lines.set_of[line], line)
            others &= others - np.uint64(1)  # clears the lowest set bit
        return
    for word in range(wide.shape[1]):
        others = _mask_others(wide, line, word, core)
        while others:
            drop(lines.cached, word * WORD_BITS + _find_lowest_core(others), lines.set_of[line], line)
            others &= others - np.uint64(1)


@inlined
def time_claim_s(lines, wide, line, core):
    """Return the seconds in which a core invalidates the farthest other copy of a line; 0 if there is none."""
    if wide is None:
        others = lines.state[line].sharers & ~_find_bit(core)
        same_socket_s = lines.claim_s[0]  # both are looked up, so that the choice needs no branch
        cross_socket_s = lines.claim_s[1]
        claim_s = cross_socket_s if others & lines.remote[core] else same_socket_s  # `remote`: cores of other sockets
        return claim_s if others else 0.0
    claim_s = 0.0
    for word in range(wide.shape[1]):
        others = _mask_others(wide, line, word, core)
        while others:
            claim_s = max(claim_s, lines.fetch_s[core, word * WORD_BITS + _find_lowest_core(others)])
            others &= others - np.uint64(1)
    return claim_s
