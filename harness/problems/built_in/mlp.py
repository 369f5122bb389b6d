"""A multilayer perceptron on the handwritten digits of scikit-learn (Alpaydin and Kaynak, UCI 1998): 1,797 images of
8 x 8 pixels, 10 classes. It is the smallest problem that is not convex."""

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from typing import ClassVar, override

import torch
from torch import nn
from torch.nn.functional import cross_entropy

from harness.data_files.image_files import digits
from harness.problems.evaluation.classes import AT_ONCE, MeanProbability, measure
from harness.problems.layered import Layered
from harness.rules import Count, Natural, ProperFraction

_PIXELS = 64
_CLASSES = 10
_WHITE = 16.0  # the largest value of a pixel
_WIDTH = 64  # the hidden size that is suggested for a model without hidden layers


@dataclass(frozen=True)
class MLP(Layered):
    """A ReLU network on rows of features.

    Args:
        hidden_sizes: the size of each hidden layer; an empty list gives a linear model.
    """

    loss_reads: ClassVar[tuple[str, ...]] = ("train",)

    hidden_sizes: list[Count]

    @property
    @abstractmethod
    def train(self) -> tuple[torch.Tensor, ...]:
        """The features, shape (samples, features), and the labels, shape (samples,), of the training set."""

    @property
    @abstractmethod
    def outer_sizes(self) -> tuple[int, int]:
        """The numbers of the model's inputs and outputs."""

    @property
    @override
    def num_samples(self) -> int:
        return len(self.train[1])

    @cached_property
    @override
    def labels(self) -> torch.Tensor:
        return self.train[1]

    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        """Return a model with torch's default initialisation, drawn on the CPU, so that it is equal on every device."""
        layers: list[nn.Module] = []
        with torch.random.fork_rng(devices=[]):
            torch.default_generator.manual_seed(seed)  # torch.manual_seed takes milliseconds to seed absent devices
            for fan_in, fan_out in pairwise([self.outer_sizes[0], *self.hidden_sizes, self.outer_sizes[1]]):
                layers += [nn.Linear(fan_in, fan_out, dtype=getattr(torch, self.dtype), device="cpu"), nn.ReLU()]
        return nn.Sequential(*layers[:-1]).to(device)  # no ReLU follows the last layer

    @override
    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        features, labels = self.train
        return features.index_select(0, samples), labels.index_select(0, samples)

    def deepened(self, layers: int) -> str:
        """Return the setting that repeats the last hidden layer until there are enough layers."""
        last_size = self.hidden_sizes[-1] if self.hidden_sizes else _WIDTH
        sizes = list(self.hidden_sizes) + [last_size] * (layers - 1 - len(self.hidden_sizes))
        return f"problem.hidden_sizes=[{','.join(map(str, sizes))}]"

    def tensor_plan(self) -> Mapping[str, str]:
        """Pair the linear layers, column-parallel then row-parallel; an unpaired last one is replicated."""
        linear = range(0, 2 * len(self.hidden_sizes) + 1, 2)  # the indices of the linear layers; ReLUs lie between them
        pairs = zip(linear[::2], linear[1::2], strict=False)
        return {str(layer): style for pair in pairs for layer, style in zip(pair, ("column", "row"), strict=True)}

    @override
    def tensor_divisors(self, sequence_parallel: bool) -> Mapping[str, int]:
        split = range(0, len(self.hidden_sizes), 2)  # the hidden layers that come out of a column-parallel layer
        return {f"problem.hidden_sizes[{layer}]": self.hidden_sizes[layer] for layer in split}


@dataclass(frozen=True)
class DigitsMLP(MLP):
    """Cross entropy of a ReLU network.

    Args:
        test_fraction: the fraction of images held out.
        seed: decides which images are held out.
    """

    test_fraction: ProperFraction
    seed: Natural

    @property
    @override
    def outer_sizes(self) -> tuple[int, int]:
        return _PIXELS, _CLASSES

    @cached_property
    def train(self) -> tuple[torch.Tensor, torch.Tensor]:
        """Pixels in [0, 1], shape (samples, 64), and classes, int64, shape (samples,)."""
        return self._sets[0]

    @cached_property
    def test(self) -> tuple[torch.Tensor, torch.Tensor]:
        """The test set, in the form of `train`."""
        return self._sets[1]

    @override
    def objective(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return cross_entropy(outputs, targets)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the cross entropy on both sets, and the fraction of test images classified correctly."""
        train = zip(*(tensor.split(AT_ONCE) for tensor in self.train), strict=True)
        test = zip(*(tensor.split(AT_ONCE) for tensor in self.test), strict=True)
        train_loss, _ = measure(model, train)
        test_loss, test_accuracy = measure(model, test)
        return {"train/loss": train_loss, "eval/loss": test_loss, "eval/accuracy": test_accuracy}

    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        return self.evaluate(MeanProbability(models))

    @cached_property
    def _sets(self) -> tuple[tuple[torch.Tensor, torch.Tensor], ...]:
        """Training and test set."""
        sets = digits(self.test_fraction, self.seed)
        dtype = getattr(torch, self.dtype)
        return tuple((dataset.images.flatten(1).to(dtype) / _WHITE, dataset.classes) for dataset in sets)
