"""Helpers that pack messages into bytes: two tensors into one, and several small integers into each byte."""

import torch

from harness.errors import require


def pack_bits(codes: torch.Tensor, bits: int) -> torch.Tensor:
    """Pack integers below 2^bits into bytes, without gaps and with the lowest bit first.

    Args:
        codes: the integers, of any dtype, shape (n,). Their range is not checked, since a GPU would have to wait.
        bits: the number of bits per integer, from 1 to 8.

    Returns:
        uint8, shape (ceil(n * bits / 8),).

    >>> packed = pack_bits(torch.tensor([1, 2, 3]), bits=4)
    >>> packed.tolist(), unpack_bits(packed, 4, 3).tolist()
    ([33, 3], [1, 2, 3])
    """
    _check_bits(bits)
    require(codes.dim() == 1, "codes of pack_bits", "must have one dimension: flatten them", tuple(codes.shape))
    if 8 % bits:  # some integers lie in two bytes
        places = torch.arange(bits, dtype=torch.uint8, device=codes.device)
        return pack_bits(((codes.to(torch.uint8)[:, None] >> places) & 1).view(-1), 1)
    per_byte = 8 // bits
    num_bytes = (len(codes) + per_byte - 1) // per_byte
    padded = torch.zeros(num_bytes * per_byte, dtype=torch.uint8, device=codes.device)
    padded[: len(codes)] = codes.to(torch.uint8)
    shifts = torch.arange(0, 8, bits, dtype=torch.uint8, device=codes.device)
    return (padded.view(-1, per_byte) << shifts).sum(dim=1, dtype=torch.uint8)


def unpack_bits(packed: torch.Tensor, bits: int, size: int) -> torch.Tensor:
    """Undo `pack_bits`, and return the first `size` integers. They are uint8: convert them before you subtract."""
    _check_bits(bits)
    if 8 % bits:
        places = torch.arange(bits, dtype=torch.uint8, device=packed.device)
        return (unpack_bits(packed, 1, size * bits).view(size, bits) << places).sum(dim=1, dtype=torch.uint8)
    shifts = torch.arange(0, 8, bits, dtype=torch.uint8, device=packed.device)
    return ((packed[:, None] >> shifts) & (2**bits - 1)).view(-1)[:size]


def _check_bits(bits: int) -> None:
    require(1 <= bits <= 8, "bits", "must be from 1 to 8: send wider integers with join_bytes", bits)


def unpacked_rows(rows: torch.Tensor, bits: int, size: int) -> torch.Tensor:
    """Undo `pack_bits` for each row of a matrix. The result has shape (rows, size)."""
    return unpack_bits(rows.reshape(-1), bits, rows.numel() * 8 // bits).view(len(rows), -1)[:, :size]


def viewed_rows(rows: torch.Tensor, dtype: torch.dtype) -> torch.Tensor:
    """Return each row of a matrix of bytes as values of a dtype. The result is a copy, aligned in memory."""
    return rows.clone(memory_format=torch.contiguous_format).view(-1).view(dtype).view(len(rows), -1)


def join_bytes(first: torch.Tensor, second: torch.Tensor) -> torch.Tensor:
    """Join the bytes of two tensors, of any dtypes and shapes, into one uint8 vector.

    >>> scale, codes = split_bytes(join_bytes(torch.tensor(0.5), pack_bits(torch.tensor([5, 2]), bits=3)), 4)
    >>> scale.view(torch.float32).item(), unpack_bits(codes, 3, 2).tolist()
    (0.5, [5, 2])
    """
    if first.dim() != 1 or second.dim() != 1:
        return join_bytes(first.reshape(-1), second.reshape(-1))
    return torch.cat([first.view(torch.uint8), second.view(torch.uint8)])


def split_bytes(message: torch.Tensor, first_bytes: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Undo `join_bytes`, given the size of its first tensor. Return two uint8 vectors; `view(dtype)` gives the values.

    They are copies, because values of several bytes must be aligned in memory.
    """
    return message[:first_bytes].clone(), message[first_bytes:].clone()
