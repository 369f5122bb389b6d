"""Reads images and their classes: scikit-learn's digits, and folders of files.

IDX      Fashion-MNIST (Xiao et al., arXiv:1708.07747) and MNIST: train-images-idx3-ubyte, train-labels-idx1-ubyte,
         t10k-images-idx3-ubyte, t10k-labels-idx1-ubyte, each plain or compressed. Debian's package
         dataset-fashion-mnist puts them under /usr/share/datasets/fashion-mnist, and torchvision under
         MNIST/raw, FashionMNIST/raw or KMNIST/raw of its root
CIFAR-10 (Krizhevsky, 2009), the binary version: data_batch_1.bin to data_batch_5.bin, and test_batch.bin. The
         Python version consists of pickles, which may run any program, and is refused
"""

import os
from dataclasses import dataclass
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import cast

import numpy as np
import torch
lazy from sklearn.datasets import load_digits  # for a version that keeps the file elsewhere

from harness.data_files.unpacking import DAMAGE, SUFFIXES, unpacked
from harness.errors import UserError

_DIGITS = "datasets/data/digits.csv.gz"  # relative to the sklearn package
_IDX = ("train-images-idx3-ubyte", "train-labels-idx1-ubyte", "t10k-images-idx3-ubyte", "t10k-labels-idx1-ubyte")
_CIFAR = (*(f"data_batch_{part}.bin" for part in range(1, 6)), "test_batch.bin")
_CIFAR_IMAGE = (3, 32, 32)  # channels, rows, columns
_BYTES = 0x08  # the IDX dtype code for unsigned bytes


@dataclass(frozen=True)
class Images:
    """A set of images with their classes.

    Args:
        images: uint8, shape (samples, channels, rows, columns).
        classes: int64, shape (samples,).
    """

    images: torch.Tensor
    classes: torch.Tensor

    def __len__(self) -> int:
        return len(self.classes)


def digits(test_fraction: float, seed: int) -> tuple[Images, Images]:
    """Return the training and test set of handwritten digits (Alpaydin and Kaynak, UCI 1998), with pixels 0 .. 16.

    The seed chooses the images that are held out, a `test_fraction` in (0, 1) of all.
    """
    pixels, labels = _load_digits()
    order = torch.randperm(len(labels), generator=torch.Generator().manual_seed(seed))
    images = torch.from_numpy(pixels).to(torch.uint8).reshape(-1, 8, 8)[order, None]
    classes = torch.from_numpy(labels)[order]
    held_out = min(max(round(test_fraction * len(order)), 1), len(order) - 1)
    return Images(images[held_out:], classes[held_out:]), Images(images[:held_out], classes[:held_out])


@cache
def _load_digits() -> tuple[np.ndarray, np.ndarray]:
    """Read pixels, shape (samples, 64), and classes from scikit-learn's file, to avoid its slow import."""
    package = find_spec("sklearn")
    if package and package.origin and (file := Path(package.origin).parent / _DIGITS).is_file():
        table = np.loadtxt(file, delimiter=",", dtype=np.int64)
        return table[:, :-1], table[:, -1]
    return load_digits(return_X_y=True)


def files_in(folder: Path, name: str | None = None) -> list[Path]:
    """Return the files of a folder's data set, in the order that `read` expects. The folder may be torchvision's root.

    Args:
        name: the subfolder of such a root that has the data set; None if any data set will do.

    Raises:
        UserError: if the folder has no complete data set of a known format, or if its subfolders leave a choice.
    """
    if files := _find_files(folder):
        return files
    by_subfolder = {}
    for subfolder in sorted(filter(os.path.isdir, folder.glob("*"))):
        if files := _find_files(subfolder):
            by_subfolder[subfolder.name] = files
    if name in by_subfolder or (name is None and len(by_subfolder) == 1):
        return by_subfolder[name or next(iter(by_subfolder))]
    pickles = folder / "cifar-10-batches-py"
    if by_subfolder and not (name == "cifar-10-batches-bin" and pickles.is_dir()):
        contents = f"no complete {name}" if name else "several data sets"
        paths = " or ".join(str(files[0].parent) for files in by_subfolder.values())
        raise UserError(f"{folder} has {contents}: set problem.path to the folder that you mean, such as {paths}")
    if (folder / "data_batch_1").is_file() or (pickles.is_dir() and name in (None, "cifar-10-batches-bin")):
        fix = f"take the binary version, {_CIFAR[0]} and so on"
        raise UserError(f"{folder} has the Python version of CIFAR-10, whose pickles can run arbitrary code: {fix}")
    raise UserError(
        f"{folder} has neither all of {', '.join(_IDX)} (Fashion-MNIST or MNIST, plain or compressed) nor all of "
        f"{_CIFAR[0]} to {_CIFAR[4]} and {_CIFAR[5]} (CIFAR-10): problem.path must name a folder that has one of them"
    )


def _find_files(folder: Path) -> list[Path]:
    """Return the files of a data set that lie in a folder or in its subfolder `raw`; [] if some are missing."""
    for place in (folder, folder / "raw"):
        for names in (_IDX, _CIFAR):
            files = [_find_spelling(place / name) for name in names]
            if None not in files:
                return cast(list[Path], files)
    return []


def read(files: list[Path]) -> tuple[Images, Images]:
    """Return the training and test set, given the result of `files_in`.

    Raises:
        UserError: if a file does not have the format that its name promises.
    """
    if len(files) == len(_CIFAR):
        parts = [_read_cifar(file) for file in files]
        images = torch.cat([part.images for part in parts[:-1]])  # the last file is the test set
        classes = torch.cat([part.classes for part in parts[:-1]])
        return Images(images, classes), parts[-1]
    train, test = (_read_idx_pair(*files[begin : begin + 2]) for begin in (0, 2))
    if train.images.shape[1:] != test.images.shape[1:]:
        raise UserError(f"{files[0]} and {files[2]} have images of different sizes: fetch them again")
    return train, test


def _find_spelling(file: Path) -> Path | None:
    """Find a file, plain or compressed, even if its name has a period before "idx", as in some copies."""
    names = (file.name, file.name.replace("-idx", ".idx"))
    places = [file.with_name(name + suffix) for name in names for suffix in ("", *SUFFIXES)]
    return next((place for place in places if os.path.isfile(place)), None)  # a folder may be unreadable


def _read_idx_pair(images: Path, classes: Path) -> Images:
    pixels = _read_idx(images, 3)
    labels = _read_idx(classes, 1)
    if len(pixels) != len(labels) or not len(labels):
        raise UserError(f"{images} has {len(pixels)} images and {classes} {len(labels)} classes: fetch them again")
    return Images(pixels[:, None], labels.long())


def _read_idx(file: Path, dimensions: int) -> torch.Tensor:
    """Read the array of an IDX file, which holds two zero bytes, the dtype, the rank, the sizes and the data.

    The format is described at https://yann.lecun.com/exdb/mnist.
    """
    content = _read_content(file)
    start = 4 * (1 + dimensions)  # the data follow the first four bytes, and four more for each size
    sizes = np.frombuffer(content[4:start], ">u4") if len(content) >= start else np.zeros(0)
    if content[:4] != bytes((0, 0, _BYTES, dimensions)) or len(content) - start != sizes.prod(dtype=np.int64):
        cause = f"{file} is not an IDX file of bytes in {dimensions} dimensions, or is cut short"
        raise UserError(f"{cause}: fetch it again")
    values = np.frombuffer(content, np.uint8, offset=start).reshape(sizes.astype(np.int64))
    return torch.from_numpy(values.copy())


def _read_cifar(file: Path) -> Images:
    """Read a CIFAR-10 file, whose rows of 3,073 bytes each hold a class and an image."""
    content = np.frombuffer(_read_content(file), np.uint8)
    row = 1 + int(np.prod(_CIFAR_IMAGE))
    rows = content[: len(content) // row * row].reshape(-1, row)
    if not len(rows) or len(content) % row or rows[:, 0].max() > 9:
        raise UserError(f"{file} is not a CIFAR-10 batch of rows of {row} bytes, or is cut short: fetch it again")
    images = torch.from_numpy(rows[:, 1:].copy()).view(-1, *_CIFAR_IMAGE)
    return Images(images, torch.from_numpy(rows[:, 0].astype(np.int64)))


def _read_content(file: Path) -> bytes:
    try:
        with file.open("rb") as stored:
            content = unpacked(stored)  # freed when the file is closed
            return content.read()
    except UserError as error:
        raise UserError(f"{file} {error}") from error
    except DAMAGE as error:
        raise UserError(f"{file} cannot be read ({error}): fetch it again") from error
