"""Draws a slice of a random tensor without drawing the elements before it.

Torch's generator for CPUs is MT19937. It makes a sequence of 32-bit words by a linear recurrence over GF(2), where
adding is XOR. A state is a window of 624 words of that sequence. A jump over n words (Haramoto et al., INFORMS Journal
on Computing 2008) takes milliseconds, however far it goes, and has three steps:

1. `_reduce_power` divides t^n by the recurrence's polynomial. The remainder is a sum of terms t^k with k < 19,937.
2. `_extend_sequence` runs the recurrence far enough to have the state k words ahead, for every such k.
3. `_compute_later_state` adds up the states of the remainder's terms. Their sum is the state n words ahead.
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
_DIGIT = 4  # a polynomial is read in digits of this many coefficients, and one look-up adds up a digit's states


@cache
def can_skip(draw: Draw, dtype: torch.dtype) -> bool:
    """Return whether the installed torch draws as this module assumes: in a trial, a jump must match a plain draw."""
    if not dtype.is_floating_point:
        return False
    plain, jumping = (torch.Generator().manual_seed(1) for _ in range(2))
    expected = draw(torch.empty(2021, dtype=dtype), generator=plain)
    _jump_(jumping, 1600 * _count_element_words(dtype))  # skip 1,600 of the 2,021 elements, and draw the other 421
    tail = draw(torch.empty(421, dtype=dtype), generator=jumping)
    return torch.equal(tail, expected[1600:]) and torch.equal(plain.get_state(), jumping.get_state())


def skip_(generator: torch.Generator, draw: Draw, dtype: torch.dtype, count: int) -> None:
    """Advance a generator as a draw of this many elements would."""
    draw_part_(torch.empty(0, dtype=dtype), count, count, draw, generator)  # an empty slice at the tensor's end


def draw_part_(part: torch.Tensor, first: int, count: int, draw: Draw, generator: torch.Generator) -> None:
    """Fill `part` with the slice from index `first` of a random tensor of `count` elements."""
    last_group = max(0, count // _GROUP - 1) * _GROUP  # the index at which the last whole group begins
    start = min(first - first % _GROUP, last_group)  # the elements start .. stop - 1 are drawn, and cover the slice
    stop = (first + len(part) + _GROUP - 1) // _GROUP * _GROUP  # rounded up, since only whole groups are drawn
    stop = count if stop > last_group else stop  # the last whole group and a shorter one after it are drawn together
    if (words := start * _count_element_words(part.dtype)) >= _WORTH_A_JUMP:
        _jump_(generator, words)
    else:
        torch.empty(words, dtype=torch.float32).uniform_(generator=generator)  # each number uses up one word
    if (start, stop) == (first, first + len(part)):
        draw(part, generator=generator)
    else:
        part.copy_(draw(part.new_empty(stop - start), generator=generator)[first - start :][: len(part)])


def _count_element_words(dtype: torch.dtype) -> int:
    return 2 if dtype == torch.float64 else 1  # the generator's words that one random element uses up


def _jump_(generator: torch.Generator, count: int) -> None:
    """Advance a generator by `count` >= 624 words."""
    state = generator.get_state()
    jumped = (count // _N - 1) * _N  # a jump leaves 31 bits undefined, so the last 624 or more words are drawn
    words = state.numpy().view(np.uint64)[_WORDS]  # a view, so the next line changes `state`
    words[:] = np.frombuffer(_compute_later_state(words.astype(np.uint32).tobytes(), jumped), np.uint32)
    generator.set_state(state)
    torch.empty(count - jumped, dtype=torch.float32).uniform_(generator=generator)


@lru_cache(2048)  # dry runs build the same model several times
def _compute_later_state(words: bytes, count: int) -> bytes:
    """Return the state that lies `count` words after the state `words`."""
    sequence = _extend_sequence(np.frombuffer(words, np.uint32))
    length = _N + _DEGREE
    # Row d of this table serves the digit d. It is the sum of `sequence[bit:]` over all bits that are set in d.
    sums = np.zeros((2**_DIGIT, length), np.uint32)
    for bit in range(_DIGIT):
        np.bitwise_xor(sums[: 2**bit], sequence[bit : bit + length], out=sums[2**bit : 2 ** (bit + 1)])
    states = np.lib.stride_tricks.sliding_window_view(sums.ravel(), _N)  # the 624 words at each offset of the table
    return reduce(xor, (np.bitwise_xor.reduce(states[offsets]) for offsets in _locate_terms(count))).tobytes()


@cache
def _locate_terms(count: int) -> list[np.ndarray]:
    """Return an offset into the table `sums` for each digit of the remainder of t^count."""
    exponents = _list_exponents(_reduce_power(count))
    digits = np.bincount(exponents // _DIGIT, weights=2 ** (exponents % _DIGIT)).astype(np.int64)
    offsets = digits * (_N + _DEGREE) + np.arange(len(digits)) * _DIGIT  # a digit's value is the row
    return np.array_split(offsets, 32)  # the states of one of these groups fit into a processor's cache


def _extend_sequence(words: np.ndarray) -> np.ndarray:
    """Return the words of a state, followed by at least `_DEGREE + _DIGIT` more words of the sequence."""
    step = _N - _M  # this many new words depend only on known ones, so they are computed at once
    sequence = np.empty(_N + _DEGREE + step, np.uint32)
    sequence[:_N] = words
    for at in range(0, _DEGREE, step):  # MT19937's recurrence: join a word's top bit with the next one's other bits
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
    while (excess := remainder.bit_length() - _DEGREE) > 0:  # long division, which clears many leading bits at a time
        shift = max(0, excess - (_DEGREE - lower_powers[-1]))  # so few that the lower powers do not reach these bits
        top = remainder >> (_DEGREE + shift)  # the leading bits; the next line subtracts `top` times the polynomial
        remainder ^= reduce(xor, (top << power for power in _find_characteristic())) << shift
    return remainder


@cache
def _find_characteristic() -> list[int]:
    """Return the exponents of the recurrence's polynomial, which Horner's rule builds from the 32 bits of `_A`."""
    polynomial = 1
    for bit in range(32):
        is_upper = bit == 31  # only the top bit of the first word belongs to the state
        polynomial = (polynomial << (_N - 1 + is_upper)) ^ (polynomial << (_M - 1 + is_upper)) ^ (_A >> bit & 1)
    return _list_exponents(polynomial).tolist()


def _list_exponents(polynomial: int) -> np.ndarray:
    """Return the positions of the set bits, in ascending order."""
    raw = np.frombuffer(polynomial.to_bytes(_DEGREE // 8 + 1, "little"), np.uint8)
    return np.flatnonzero(np.unpackbits(raw, bitorder="little"))
