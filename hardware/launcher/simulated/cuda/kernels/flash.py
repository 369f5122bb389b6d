"""The kernels of the package flash_attn as operators: attention, attention over a cache, and rotary embeddings.

Tensors have the shape (batch, length, heads, features), or (tokens, heads, features) if `starts` packs sequences into
them. `sums` is the log-sum-exp of each query's scores. `rows` indexes the queries of one sequence, and `columns` its
keys. `../stand_ins/` has the package's functions, and `flash_time.py` the time of the operators.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import pairwise
from math import inf
from typing import Any, NamedTuple

import torch
from torch import Tensor

from hardware.launcher.simulated.cuda.kernels.formula import AttentionInputs


class AttentionOptions(NamedTuple):
    """The last arguments of all operators of attention.

    Args:
        version: 2 or 3, for FlashAttention-2 or -3.
        before, after: the keys that a query sees on each side of its own; -1 is no limit. The last query of a sequence
            is at its last key.
        softcap: scores are `softcap * tanh(scores / softcap)`, unless it is 0.
        slopes: the slopes of ALiBi, with the shape (heads) or (batch, heads).
    """

    version: int
    scale: float | None
    before: int
    after: int
    softcap: float
    dropout: float
    slopes: Tensor | None


_Flat = tuple[int, float | None, int, int, float, float, Tensor | None]  # `AttentionOptions`, as an operator gets them
_OPTIONS = "int version, float? scale, int before, int after, float softcap, float dropout, Tensor? slopes"
_GIVEN = "Tensor query, Tensor key, Tensor value, Tensor? starts, Tensor? key_starts, Tensor? key_lengths"
_CACHE = "Tensor(a!) keys, Tensor(b!) values, Tensor? key, Tensor? value, Tensor? lengths, Tensor? pages"
_SAVED = "Tensor grad, Tensor output, Tensor sums, Tensor seed"
_library = torch.library.Library("twinclock", "FRAGMENT")
_library.define(f"flash_attn({_GIVEN}, {_OPTIONS}) -> (Tensor, Tensor, Tensor)")
_library.define(f"flash_attn_backward({_GIVEN}, {_SAVED}, {_OPTIONS}) -> (Tensor, Tensor, Tensor)")
_library.define(f"flash_attn_cached(Tensor query, {_CACHE}, {_OPTIONS}) -> (Tensor, Tensor)")
_library.define("rotary(Tensor x, Tensor cos, Tensor sin, bool interleaved, bool inverse) -> Tensor")
FORWARD = torch.ops.twinclock.flash_attn.default
BACKWARD = torch.ops.twinclock.flash_attn_backward.default
CACHED = torch.ops.twinclock.flash_attn_cached.default
ROTARY = torch.ops.twinclock.rotary.default


def _put_heads_first(sequence: Tensor) -> Tensor:
    return sequence.transpose(0, 1)[None].float()


def _make_call(
    query: Tensor, key: Tensor, value: Tensor, options: AttentionOptions, number: int, seed: int
) -> AttentionInputs:
    """Return the `AttentionInputs` of the sequence with this `number`, whose tensors are (length, heads, features)."""
    tensors = _put_heads_first(query), _put_heads_first(key), _put_heads_first(value)
    call = AttentionInputs(*tensors, None, options.dropout, False, options.scale, seed + number, options.softcap)
    call = call.within(options.before, options.after)
    if (slopes := options.slopes) is None:
        return call
    queries, keys = (torch.arange(-len(tensor), 0, device=key.device) for tensor in (query, key))  # aligned at the end
    bias = -(slopes if slopes.dim() == 1 else slopes[number])[:, None, None] * (queries[:, None] - keys).abs()
    return replace(call, bias=bias if call.bias is None else bias + call.bias)


def _count_blind_queries(num_queries: int, num_keys: int, after: int) -> int:
    """Return how many queries at the start of a sequence see no key. Their output is 0."""
    if num_keys == 0:
        return num_queries
    return 0 if after < 0 else max(0, num_queries - num_keys - after)


def _split_sequences(
    query: Tensor, key: Tensor, value: Tensor, starts: Tensor | None, key_starts: Tensor | None,
    key_lengths: Tensor | None, options: AttentionOptions, seed: int,
) -> Iterator[tuple]:  # fmt: skip
    """Yield the index of the queries, the index of the keys and the call of each sequence."""
    if starts is None:  # each of `bounds` is (the index in the batch, the range of queries, the range of keys)
        bounds = [((sample,), (0, query.size(1)), (0, key.size(1))) for sample in range(len(query))]
    else:
        assert key_starts is not None, "cu_seqlens_q needs cu_seqlens_k"
        pairs = zip(pairwise(starts.tolist()), pairwise(key_starts.tolist()), strict=True)
        bounds = [((), *pair) for pair in pairs]  # type: ignore[misc]
    for number, (sample, (begin, end), (first, last)) in enumerate(bounds):
        last = last if key_lengths is None else first + int(key_lengths[number])
        begin += _count_blind_queries(end - begin, last - first, options.after)
        rows = (*sample, slice(begin, end))
        columns = (*sample, slice(first, last))
        if begin < end:
            yield rows, columns, _make_call(query[rows], key[columns], value[columns], options, number, seed)


def _allocate_results(query: Tensor, value: Tensor, version: int = 2) -> tuple[Tensor, Tensor]:
    """Return the output and the log-sum-exp, filled with the values of a query that sees no key."""
    shape = (*query.shape[:-3], query.size(-2), query.size(-3))
    sums = query.new_full(shape, inf if version == 2 else -inf, dtype=torch.float32)
    return query.new_zeros(*query.shape[:-1], value.size(-1)), sums


def _write_results(call: AttentionInputs, rows: tuple, output: Tensor, sums: Tensor) -> None:
    output[rows], sums.mT[rows] = (tensor[0].transpose(0, 1) for tensor in call.forward())


def _forward(
    query: Tensor, key: Tensor, value: Tensor, starts: Tensor | None, key_starts: Tensor | None,
    key_lengths: Tensor | None, *rest: *_Flat,
) -> tuple[Tensor, Tensor, Tensor]:  # fmt: skip
    options = AttentionOptions(*rest)
    seed = torch.randint(2**62, (), device=query.device) if options.dropout else query.new_zeros((), dtype=torch.int64)
    output, sums = _allocate_results(query, value, options.version)
    for rows, _, call in _split_sequences(query, key, value, starts, key_starts, key_lengths, options, int(seed)):
        _write_results(call, rows, output, sums)
    return output, sums, seed


def _forward_shapes(query: Tensor, key: Tensor, value: Tensor, *rest: object) -> tuple[Tensor, Tensor, Tensor]:
    return *_allocate_results(query, value), query.new_empty((), dtype=torch.int64)


def _allocate_grads(query: Tensor, key: Tensor, value: Tensor, *rest: object) -> tuple[Tensor, ...]:
    return tuple(tensor.new_zeros(tensor.shape) for tensor in (query, key, value))


def _backward(
    query: Tensor, key: Tensor, value: Tensor, starts: Tensor | None, key_starts: Tensor | None,
    key_lengths: Tensor | None, grad: Tensor, output: Tensor, sums: Tensor, seed: Tensor, *rest: *_Flat,
) -> tuple[Tensor, ...]:  # fmt: skip
    grads = _allocate_grads(query, key, value)
    inputs = (query, key, value, starts, key_starts, key_lengths)
    for rows, columns, call in _split_sequences(*inputs, AttentionOptions(*rest), int(seed)):
        sequence_grads = call.backward(*(_put_heads_first(tensor[rows]) for tensor in (grad, output, sums.mT)))
        for whole, part, values in zip(grads, (rows, columns, columns), sequence_grads, strict=True):
            whole[part] = values[0].transpose(0, 1)
    return grads


def _attend_to_cache(
    query: Tensor, keys: Tensor, values: Tensor, key: Tensor | None, value: Tensor | None, lengths: Tensor | None,
    pages: Tensor | None, *rest: *_Flat,
) -> tuple[Tensor, Tensor]:  # fmt: skip
    """Append key and value to the cache, and attend to it. A row of `pages` lists the cache's pages of one sample."""
    options = AttentionOptions(*rest)
    page_size = keys.size(1)
    num_new = 0 if key is None else key.size(1)
    output, sums = _allocate_results(query, values, options.version)
    capacity = page_size * (1 if pages is None else pages.size(1))
    for sample in range(len(query)):
        length = num_new + (capacity if lengths is None else int(lengths[sample]))
        if length > capacity:
            message = f"the cache has room for {capacity} keys of a sequence, and cache_seqlens needs {length}"
            raise RuntimeError(message)
        positions = torch.arange(length, device=query.device)
        page = torch.full_like(positions, sample) if pages is None else pages[sample, positions // page_size].long()
        if num_new:
            assert key is not None and value is not None, "k needs v"
            new_slots = page[-num_new:], positions[-num_new:] % page_size
            keys[new_slots] = key[sample]
            values[new_slots] = value[sample]
        if (begin := _count_blind_queries(query.size(1), length, options.after)) < query.size(1):
            rows = (sample, slice(begin, None))
            columns = (page, positions % page_size)
            call = _make_call(query[rows], keys[columns], values[columns], options, sample, seed=0)
            _write_results(call, rows, output, sums)
    return output, sums


def _rotate(x: Tensor, cos: Tensor, sin: Tensor, interleaved: bool, inverse: bool) -> Tensor:
    """Rotate pairs among the first features of `x`. The angles broadcast over `x`, and `inverse` rotates back."""
    half = cos.size(-1)
    output = x.clone()
    pair = (slice(0, 2 * half, 2), slice(1, 2 * half, 2)) if interleaved else (slice(half), slice(half, 2 * half))
    first, second = (x[..., part].float() for part in pair)
    sin = -sin if inverse else sin
    output[..., pair[0]] = first * cos - second * sin
    output[..., pair[1]] = first * sin + second * cos
    return output


KERNELS: dict[str, Callable[..., Any]] = {
    "flash_attn": _forward,
    "flash_attn_backward": _backward,
    "flash_attn_cached": _attend_to_cache,
    "rotary": _rotate,
}
_library.impl("flash_attn", _forward_shapes, "Meta")
_library.impl("flash_attn_backward", _allocate_grads, "Meta")
_library.impl("flash_attn_cached", lambda query, keys, values, *rest: _allocate_results(query, values), "Meta")
_library.impl("rotary", lambda x, *rest: torch.empty_like(x), "Meta")
