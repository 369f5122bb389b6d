"""Draws a slice of a random tensor without drawing the elements before it.

Torch's generator for CPUs is MT19937, whose words follow a linear recurrence over GF(2). So the state after n words is
a sum of the first 19,937 states, chosen by the remainder of t^n by the recurrence's polynomial (Haramoto et al.,
INFORMS Journal on Computing 2008). A jump takes milliseconds, however far it goes.
"""

from collections.abc import Callable
from functools import cache, lru_cache, reduce
from operator import xor

import numpy as np
import torch

Draw = Callable[..., torch.Tensor]  # fills a tensor, and takes the keyword `generator`

_N = 624  # the words of a state; N, M and A are named as by Matsumoto and Nishimura, ACM TOMACS 1998
_M = 397  # the offset of the recurrence's middle word
_A = 0x9908B0DF  # the last row of the recurrence's matrix
_DEGREE = 19937  # the degree of the recurrence's polynomial
_WORDS = slice(3, 3 + _N)  # the generator's words within torch's state, as 64-bit integers
_GROUP = 16  # `normal_` transforms elements in groups of this size, and redraws a shorter last group
_WORTH_A_JUMP = 2**19  # fewer words than this are skipped by drawing them
_DIGIT = 4  # the coefficients of a polynomial that one look-up in a table of sums covers


@cache
def can_skip(draw: Draw, dtype: torch.dtype) -> bool:
    """Return whether the installed torch draws random numbers in the way that this module assumes."""
    if not dtype.is_floating_point:
        return False
    plain, jumping = (torch.Generator().manual_seed(1) for _ in range(2))
    expected = draw(torch.empty(2021, dtype=dtype), generator=plain)
    _jump_(jumping, 1600 * _count_element_words(dtype))
    tail = draw(torch.empty(421, dtype=dtype), generator=jumping)
    return torch.equal(tail, expected[1600:]) and torch.equal(plain.get_state(), jumping.get_state())


def skip_(generator: torch.Generator, draw: Draw, dtype: torch.dtype, count: int) -> None:
    """Advance a generator as a draw of this many elements would."""
    draw_part_(torch.empty(0, dtype=dtype), count, count, draw, generator)


def draw_part_(part: torch.Tensor, first: int, count: int, draw: Draw, generator: torch.Generator) -> None:
    """Fill `part` with the slice from index `first` of a random tensor of `count` elements."""
    last_group = max(0, count // _GROUP - 1) * _GROUP
    start = min(first - first % _GROUP, last_group)
    stop = (first + len(part) + _GROUP - 1) // _GROUP * _GROUP  # only whole groups are drawn
    stop = count if stop > last_group else stop
    if (words := start * _count_element_words(part.dtype)) >= _WORTH_A_JUMP:
        _jump_(generator, words)
    else:
        torch.empty(words, dtype=torch.float32).uniform_(generator=generator)
    if (start, stop) == (first, first + len(part)):
        draw(part, generator=generator)
    else:
        part.copy_(draw(part.new_empty(stop - start), generator=generator)[first - start :][: len(part)])


def _count_element_words(dtype: torch.dtype) -> int:
    return 2 if dtype == torch.float64 else 1


def _jump_(generator: torch.Generator, count: int) -> None:
    """Advance a generator by `count` >= 624 words. The last are drawn, since a jump leaves 31 bits undefined."""
    state = generator.get_state()
    jumped = (count // _N - 1) * _N
    words = state.numpy().view(np.uint64)[_WORDS]
    words[:] = np.frombuffer(_compute_later_state(words.astype(np.uint32).tobytes(), jumped), np.uint32)
    generator.set_state(state)
    torch.empty(count - jumped, dtype=torch.float32).uniform_(generator=generator)


@lru_cache(2048)  # dry runs build the same model several times
def _compute_later_state(words: bytes, count: int) -> bytes:
    """Return the state `count` words later. States are summed `_DIGIT` at a time, from a table of all such sums."""
    sequence = _extend_sequence(np.frombuffer(words, np.uint32))
    length = _N + _DEGREE
    sums = np.zeros((2**_DIGIT, length), np.uint32)
    for bit in range(_DIGIT):
        np.bitwise_xor(sums[: 2**bit], sequence[bit : bit + length], out=sums[2**bit : 2 ** (bit + 1)])
    states = np.lib.stride_tricks.sliding_window_view(sums.ravel(), _N)
    return reduce(xor, (np.bitwise_xor.reduce(states[offsets]) for offsets in _locate_terms(count))).tobytes()


@cache
def _locate_terms(count: int) -> list[np.ndarray]:
    """Return the offsets of a jump's terms in the table of sums, in groups that fit into a processor's cache."""
    exponents = _list_exponents(_reduce_power(count))
    digits = np.bincount(exponents // _DIGIT, 2 ** (exponents % _DIGIT)).astype(np.int64)
    return np.array_split(digits * (_N + _DEGREE) + np.arange(len(digits)) * _DIGIT, 32)


def _extend_sequence(words: np.ndarray) -> np.ndarray:
    """Return the words of a state, followed by at least `_DEGREE + _DIGIT` more words of the sequence."""
    step = _N - _M
    sequence = np.empty(_N + _DEGREE + step, np.uint32)
    sequence[:_N] = words
    for at in range(0, _DEGREE, step):
        joined = (sequence[at : at + step] & 0x80000000) | (sequence[at + 1 : at + 1 + step] & 0x7FFFFFFF)
        twisted = (joined >> 1) ^ ((joined & 1) * np.uint32(_A))
        sequence[at + _N : at + _N + step] = sequence[at + _M : at + _N] ^ twisted
    return sequence


@cache
def _reduce_power(exponent: int) -> int:
    """Return t^exponent modulo the recurrence's polynomial, as an integer with one bit per coefficient."""
    if exponent < _DEGREE:
        return 1 << exponent
    # Squaring over GF(2) doubles every exponent, as reading the binary digits in base 4 does.
    remainder = int(f"{_reduce_power(exponent // 2):b}", 4) << exponent % 2
    *lower_powers, _ = _find_characteristic()
    while (excess := remainder.bit_length() - _DEGREE) > 0:
        shift = max(0, excess - (_DEGREE - lower_powers[-1]))
        top = remainder >> (_DEGREE + shift)
        remainder ^= reduce(xor, (top << power for power in _find_characteristic())) << shift
    return remainder


@cache
def _find_characteristic() -> list[int]:
    """Return the exponents of the recurrence's polynomial, by Horner's rule."""
    polynomial = 1
    for bit in range(32):
        is_upper = bit == 31  # only the top bit of the first word belongs to the state
        polynomial = (polynomial << (_N - 1 + is_upper)) ^ (polynomial << (_M - 1 + is_upper)) ^ (_A >> bit & 1)
    return _list_exponents(polynomial).tolist()


def _list_exponents(polynomial: int) -> np.ndarray:
    raw = np.frombuffer(polynomial.to_bytes(_DEGREE // 8 + 1, "little"), np.uint8)
    return np.flatnonzero(np.unpackbits(raw, bitorder="little"))
