"""Functions for data files, with the signatures that they had before `harness.data_files`."""

from pathlib import Path

import torch

from harness.data_files import libsvm, text


def read_text(path: Path) -> str:
    """Return the whole of a text file, which may be compressed."""
    return "".join(text.pieces(path))


def signs(labels: torch.Tensor, path: object) -> torch.Tensor:
    """Map two classes to -1 and +1 in their order, shape (samples,)."""
    return libsvm.signs([labels], [path])[0]
