"""CUDA's three kernels of `scaled_dot_product_attention`, and that of `varlen_attn`.

Their arguments and results are those of the operators' schemas. `sums` is the log-sum-exp of each query's scores,
`starts` are the offsets of packed sequences, and `within(before, after)` limits the keys that a query sees.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor

from hardware.launcher.simulated.cuda.kernels.formula import AttentionInputs

_ALIGNED = 32  # the memory-efficient kernel pads its log-sum-exp to a multiple of this number of queries
_Results = tuple[Tensor | int | None, ...]
# A backward pass's last arguments: the starts of queries and of keys, their longest lengths, dropout and is_causal.
_Rest = tuple[Tensor | None, Tensor | None, int, int, float, bool]
_Seeded = tuple[*_Rest, Tensor, Tensor]  # the same, followed by the state of the generator


def _draw_seed(query: Tensor, dropout: float) -> Tensor:
    """Return the seed of a dropout mask. It comes from the GPU's generator, and is saved for the backward pass."""
    return torch.randint(2**62, (), device=query.device) if dropout else query.new_zeros((), dtype=torch.int64)


def _flash_forward(
    query: Tensor, key: Tensor, value: Tensor, dropout: float = 0.0, is_causal: bool = False, debug: bool = False, *,
    scale: float | None = None,
) -> _Results:  # fmt: skip
    seed = _draw_seed(query, dropout)
    call = AttentionInputs(query, key, value, None, dropout, False, scale, int(seed)).within(-1, 0 if is_causal else -1)
    return *call.forward(), None, None, query.size(2), key.size(2), seed.repeat(2), seed, query.new_empty(0)


def _flash_backward(
    grad: Tensor, query: Tensor, key: Tensor, value: Tensor, output: Tensor, sums: Tensor, *rest: *_Seeded,
    scale: float | None = None,
) -> tuple[Tensor, ...]:  # fmt: skip
    dropout, is_causal, seeds, _ = rest[4:]
    call = AttentionInputs(query, key, value, None, dropout, False, scale, int(seeds[0]) if dropout else 0)
    return call.within(-1, 0 if is_causal else -1).backward(grad, output, sums)


def _efficient_forward(
    query: Tensor, key: Tensor, value: Tensor, bias: Tensor | None, keeps_sums: bool, dropout: float = 0.0,
    is_causal: bool = False, *, scale: float | None = None,
) -> tuple[Tensor, ...]:  # fmt: skip
    seed = _draw_seed(query, dropout)
    output, sums = AttentionInputs(query, key, value, bias, dropout, is_causal, scale, int(seed)).forward()
    sums = torch.nn.functional.pad(sums, (0, -query.size(2) % _ALIGNED)) if keeps_sums else sums[..., :0]
    return output.transpose(1, 2).contiguous().transpose(1, 2), sums, seed, seed


def _efficient_backward(
    grad: Tensor, query: Tensor, key: Tensor, value: Tensor, bias: Tensor | None, output: Tensor, sums: Tensor,
    seed: Tensor, _: Tensor, dropout: float, needs_grad: Sequence[bool], is_causal: bool = False, *,
    scale: float | None = None,
) -> tuple[Tensor | None, ...]:  # fmt: skip
    call = AttentionInputs(query, key, value, bias, dropout, is_causal, scale, int(seed) if dropout else 0)
    return (*call.backward(grad, output, sums, needs_grad[3]), None)[:4]  # the fourth is the bias's gradient, or None


def _cudnn_forward(
    query: Tensor, key: Tensor, value: Tensor, bias: Tensor | None, _: bool, dropout: float = 0.0,
    is_causal: bool = False, debug: bool = False, *, scale: float | None = None,
) -> _Results:  # fmt: skip
    seed = _draw_seed(query, dropout)
    output, sums = AttentionInputs(query, key, value, bias, dropout, is_causal, scale, int(seed)).forward()
    return output, sums[..., None], None, None, query.size(2), key.size(2), seed, seed, None


def _cudnn_backward(
    grad: Tensor, query: Tensor, key: Tensor, value: Tensor, output: Tensor, sums: Tensor, seed: Tensor, _: Tensor,
    bias: Tensor | None, *rest: *_Rest, scale: float | None = None,
) -> tuple[Tensor, ...]:  # fmt: skip
    dropout, is_causal = rest[4:]
    call = AttentionInputs(query, key, value, bias, dropout, is_causal, scale, int(seed) if dropout else 0)
    return call.backward(grad, output, sums)


def _split_sequences(
    tensors: tuple, starts: tuple, dropout: float, is_causal: bool, seed: int, options: dict
) -> Iterator:
    """Yield each sequence's slices of queries and of keys, and its inputs; tensors are (tokens, heads, features)."""
    unknown = [name for name in ("seqused_k", "alibi_slopes", "block_table") if options.get(name) is not None]
    if unknown or starts[0] is None:
        raise NotImplementedError(
            f"_flash_attention_forward with {unknown[0] if unknown else 'no cum_seq_q'} cannot run on a simulated GPU: "
            "use scaled_dot_product_attention"
        )
    window = [options.get(f"window_size_{side}") for side in ("left", "right")]
    before, after = (-1 if size is None else size for size in window)
    for number, ends in enumerate(zip(*(pairwise(offsets.tolist()) for offsets in starts), strict=True)):
        rows, columns = (slice(*pair) for pair in ends)
        if rows.start < rows.stop:
            parts = rows, columns, columns
            query, key, value = (_view_as_batch(tensor[part]) for tensor, part in zip(tensors, parts, strict=True))
            call = AttentionInputs(query, key, value, None, dropout, False, options.get("scale"), seed + number)
            yield rows, columns, call.within(before, 0 if is_causal else after)


def _view_as_batch(packed: Tensor) -> Tensor:
    return packed.transpose(0, 1)[None]


def _packed_forward(
    query: Tensor, key: Tensor, value: Tensor, starts: Tensor | None, key_starts: Tensor | None, _: int, __: int,
    dropout: float, is_causal: bool, debug: bool, **options: Any,
) -> tuple[Tensor, ...]:  # fmt: skip
    """Run the forward pass of `varlen_attn`: attend within each of the sequences that are packed into the tensors."""
    seed = _draw_seed(query, dropout)
    output = torch.zeros_like(query)
    sums = query.new_zeros(query.size(1), len(query), dtype=torch.float32)
    sequences = _split_sequences((query, key, value), (starts, key_starts), dropout, is_causal, int(seed), options)
    for rows, _, call in sequences:
        _view_as_batch(output[rows])[:], sums[None, :, rows] = call.forward()
    return output, sums, seed.repeat(2), seed, query.new_empty(0)


def _packed_backward(
    grad: Tensor, query: Tensor, key: Tensor, value: Tensor, output: Tensor, sums: Tensor, *rest: *_Seeded,
    **options: Any,
) -> tuple[Tensor, ...]:  # fmt: skip
    starts = rest[:2]
    dropout, is_causal, seeds, _ = rest[4:]
    grads = tuple(map(torch.zeros_like, (query, key, value)))
    seed = int(seeds[0]) if dropout else 0
    for rows, columns, call in _split_sequences((query, key, value), starts, dropout, is_causal, seed, options):
        sequence_grads = call.backward(_view_as_batch(grad[rows]), _view_as_batch(output[rows]), sums[None, :, rows])
        for whole, part, values in zip(grads, (rows, columns, columns), sequence_grads, strict=True):
            _view_as_batch(whole[part])[:] = values
    return grads


KERNELS: dict[str, Callable[..., Any]] = {
    "_scaled_dot_product_flash_attention": _flash_forward,
    "_scaled_dot_product_flash_attention_backward": _flash_backward,
    "_scaled_dot_product_efficient_attention": _efficient_forward,
    "_scaled_dot_product_efficient_attention_backward": _efficient_backward,
    "_scaled_dot_product_cudnn_attention": _cudnn_forward,
    "_scaled_dot_product_cudnn_attention_backward": _cudnn_backward,
    "_flash_attention_forward": _packed_forward,
    "_flash_attention_backward": _packed_backward,
}
