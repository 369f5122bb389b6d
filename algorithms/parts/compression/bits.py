"""Helpers that pack messages into bytes: two tensors into one, and several small integers into each byte."""

import torch


def pack_bits(codes: torch.Tensor, bits: int) -> torch.Tensor:
    """Pack integers below 2^bits into bytes, each of which holds 8 / bits of them.

    Args:
        codes: the integers, shape (n,).
        bits: the number of bits per integer: 1, 2, 4 or 8.

    Returns:
        uint8, shape (ceil(n * bits / 8),).

    >>> packed = pack_bits(torch.tensor([1, 2, 3]), bits=4)
    >>> packed.tolist(), unpack_bits(packed, 4, 3).tolist()
    ([33, 3], [1, 2, 3])
    """
    each = 8 // bits
    padded = torch.zeros(-(-len(codes) // each) * each, dtype=torch.uint8, device=codes.device)
    padded[: len(codes)] = codes.to(torch.uint8)
    shifts = torch.arange(0, 8, bits, dtype=torch.uint8, device=codes.device)
    return (padded.view(-1, each) << shifts).sum(dim=1, dtype=torch.uint8)


def unpack_bits(packed: torch.Tensor, bits: int, size: int) -> torch.Tensor:
    """Undo `pack_bits`, and return the first `size` integers."""
    shifts = torch.arange(0, 8, bits, dtype=torch.uint8, device=packed.device)
    return ((packed[:, None] >> shifts) & (2**bits - 1)).view(-1)[:size]


def unpacked_rows(rows: torch.Tensor, bits: int, size: int) -> torch.Tensor:
    """Undo `pack_bits` for each row of a matrix. The result has shape (rows, size)."""
    return unpack_bits(rows.reshape(-1), bits, rows.numel() * 8 // bits).view(len(rows), -1)[:, :size]


def viewed_rows(rows: torch.Tensor, dtype: torch.dtype) -> torch.Tensor:
    """Return each row of a matrix of bytes as values of a dtype. The result is a copy, aligned in memory."""
    return rows.clone(memory_format=torch.contiguous_format).view(-1).view(dtype).view(len(rows), -1)


def join_bytes(first: torch.Tensor, second: torch.Tensor) -> torch.Tensor:
    """Join the bytes of two tensors into one."""
    return torch.cat([first.view(torch.uint8), second.view(torch.uint8)])


def split_bytes(message: torch.Tensor, first_bytes: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return copies of both tensors in a message, because values of several bytes must be aligned in memory.

    Args:
        first_bytes: the size of the first tensor in bytes.
    """
    return message[:first_bytes].clone(), message[first_bytes:].clone()
