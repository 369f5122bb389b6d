"""Problems that classify images from a folder, or scikit-learn's digits."""

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import cached_property
from pathlib import Path
from typing import ClassVar, override

import torch
from torch import nn
from torch.nn.functional import cross_entropy

from harness.data_files import datasets, image_files
from harness.data_files.image_files import Images
from harness.problems.evaluation.classes import AT_ONCE, MeanProbability, evenly, measure
from harness.problems.evaluation.tested_samples import count_tested_samples, note_untested_samples
from harness.problems.hints import get_hints
from harness.problems.layered import Layered
from harness.rules import Count, Natural, ProperFraction, optional


@dataclass(frozen=True)
class ImageClassification(Layered):
    """Cross entropy of the classes of images, whose channels have mean 0 and variance 1 over the training set.

    Images are used as stored, without random crops or flips.

    Args:
        path: a folder of Fashion-MNIST, MNIST or CIFAR-10 (see `image_files`); None for digits of 8 x 8 pixels.
        test_fraction: the fraction of images held out if there is no `path`; files have a test set.
        evaluated_samples: the most images of each set, evenly spaced, on which losses are measured.
        seed: decides which digits are held out.
        download: whether to download a folder that `harness/data_files/published.py` knows.
    """

    loss_reads: ClassVar[tuple[str, ...]] = ("train", "scale")

    path: str | None
    test_fraction: ProperFraction
    evaluated_samples: Count
    seed: Natural
    _: KW_ONLY
    download: bool = optional(False)

    @property
    @override
    def num_samples(self) -> int:
        return len(self.train)

    @cached_property
    def train(self) -> Images:
        """The training set, stored as one byte per pixel; `gather` converts it to floats."""
        return self._sets[0]

    @cached_property
    @override
    def labels(self) -> torch.Tensor:
        return self.train.classes

    @cached_property
    def scale(self) -> tuple[torch.Tensor, torch.Tensor]:
        """Mean and standard deviation of every channel of the training set, shape (channels, 1, 1) each."""
        return self._sets[2]

    @property
    def image_shape(self) -> tuple[int, ...]:
        """The numbers of channels, rows and columns."""
        return tuple(self.train.images.shape[1:])

    @property
    def num_classes(self) -> int:
        """The number of classes, which are numbered from 0."""
        return 1 + int(self.train.classes.max())

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the pixels, shape (batch, channels, rows, columns), and the classes, shape (batch,)."""
        return self._gather_normalized(self.train, samples)

    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        """Return a model with random weights, drawn on the CPU, so that they are equal on every device."""
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(seed)
            return self.layers().to(getattr(torch, self.dtype)).to(device)

    @abstractmethod
    def layers(self) -> nn.Sequential:
        """Return the layers of the model, initialised with torch's global random numbers."""

    @override
    def objective(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return cross_entropy(outputs, targets)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the cross entropy on both sets, and the fraction of test images classified correctly."""
        train_loss, _ = measure(model, self._read_evaluation_batches(self.train, self.evaluated_samples))
        tested = count_tested_samples(self, self.evaluated_samples)
        test_loss, test_accuracy = measure(model, self._read_evaluation_batches(self._sets[1], tested))
        return {"train/loss": train_loss, "eval/loss": test_loss, "eval/accuracy": test_accuracy}

    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        return self.evaluate(MeanProbability(models))

    @override
    def data_version(self) -> str:
        stats = [file.stat() for file in self._files]
        return " ".join(f"{stat.st_size} {stat.st_mtime_ns}" for stat in stats)

    @property
    @override
    def _has_partial_curves(self) -> bool:
        return len(self._sets[1]) > count_tested_samples(self, self.evaluated_samples)

    @override
    def notices(self) -> list[str]:
        return note_untested_samples(self, self.evaluated_samples, len(self._sets[1]))  # the test set's size

    def _read_evaluation_batches(self, images: Images, most: int) -> Iterator[tuple[torch.Tensor, ...]]:
        return (self._gather_normalized(images, part) for part in evenly(len(images), most).split(AT_ONCE))

    def _gather_normalized(self, images: Images, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        mean, deviation = self.scale
        pixels = images.images[samples].to(mean.device, mean.dtype)  # the test set stays on the CPU
        return (pixels - mean) / deviation, images.classes[samples]

    @cached_property
    def _files(self) -> list[Path]:
        if self.path is None:
            return []
        folder = datasets.find_folder(self.path, download=self.download)
        return image_files.files_in(folder, get_hints(self).torchvision_name)

    @cached_property
    def _sets(self) -> tuple[Images, Images, tuple[torch.Tensor, torch.Tensor]]:
        """The training set, the test set and `scale`. Workers get only these from the process that reads the files."""
        sets = image_files.read(self._files) if self._files else image_files.digits(self.test_fraction, self.seed)
        return *sets, _measure_mean_and_deviation(sets[0].images, getattr(torch, self.dtype))


def _measure_mean_and_deviation(images: torch.Tensor, dtype: torch.dtype) -> tuple[torch.Tensor, torch.Tensor]:
    counts = [torch.bincount(channel.flatten(), minlength=256) for channel in images.unbind(1)]  # histograms
    counted = torch.stack(counts).double()  # (channels, values of a byte)
    shares = counted / counted.sum(1, keepdim=True)
    values = torch.arange(256, dtype=torch.float64)
    mean = shares @ values  # (channels,)
    deviation = ((values - mean[:, None]).square() * shares).sum(1).sqrt()
    # clamp_min keeps constant channels finite.
    return mean[:, None, None].to(dtype), deviation.clamp_min(1)[:, None, None].to(dtype)
