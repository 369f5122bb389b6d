"""The base class of native kernels. Each kind also defines the functions of `harness.kernels.functions`."""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
import torch

from harness.kernels.access import ATOMIC, Access, abandon_locks
from harness.kernels.loop import run, run_uncached
from harness.kernels.numbers import Hot, Step
from harness.kernels.row_data import RowData


@dataclass(frozen=True)
class SplitModel:
    """A model whose hottest coordinates are replicated.

    Args:
        cold: shape (parameters,), shared; its hot coordinates are not used.
        hot: shape (K,), the replica, block after block.
        slots: int32, shape (parameters,): the position of a coordinate in `hot`, or -1.
        prefix: K if the hot coordinates are the first K, in their order, so that kernels need not read `slots`; else 0.
    """

    cold: torch.Tensor
    hot: torch.Tensor
    slots: torch.Tensor
    prefix: int = 0


Model = torch.Tensor | SplitModel


class Kernel(ABC):
    """Per-sample updates of a flat model.

    Real hardware runs many samples in one call; the simulator interleaves the updates in virtual time.

    Attributes:
        name: the name of the algorithm that runs it.
        relative_cost: the time per parameter that is in the cache. The unit is the time that `SparseLinearKernel`
            takes for one nonzero (experiments/benchmarks/relative_costs.py).
        relative_sample_cost: the time per sample beyond that of `SparseLinearKernel`, in the same unit.
        scratch_bytes: the size of `Step.scratch`, in which `read` leaves further results for `write` (functions.py).
        block: the number of contiguous parameters that form a coordinate.
        rows_name: the word for the kernel's samples, such as "rows" or "columns".
        model_name: the word for the vector that the kernel updates, if that is not the run's model.
        adds_beyond_model: whether an update also adds to a value of its sample, such as a dual variable. Two workers
            that visit the same sample share that value.
    """

    name: ClassVar[str]
    rows_name: ClassVar[str] = "rows"
    model_name: ClassVar[str] = "model"
    adds_beyond_model: ClassVar[bool] = False
    relative_cost: float = 1.0
    relative_sample_cost: float = 0.0
    scratch_bytes: int = 0
    block: int = 1

    @property
    @abstractmethod
    def indptr(self) -> torch.Tensor:
        """int64, shape (samples + 1,): the position in `indices` at which the coordinates of each sample begin."""

    @property
    @abstractmethod
    def indices(self) -> torch.Tensor:
        """int32, shape (touched,): the coordinates of all samples, ascending within a sample."""

    @property
    @abstractmethod
    def num_coordinates(self) -> int:
        """The number of coordinates of the model, of `block` parameters each."""

    @abstractmethod
    def native(self) -> Any:
        """Return the data for compiled code: a NamedTuple of numpy views and numbers, with `indptr` and `indices`.

        It is created for every call, since sharing a tensor with another process moves its storage.
        """

    @property
    def row_data(self) -> RowData | None:
        """The kernel's rows; None if they cannot be copied. If they can, `over` and `renumbered` must work."""
        return None

    @property
    def arrays(self) -> dict[str, torch.Tensor]:
        """The arrays of the kernel's rows, by the names that they have in a run's manifest."""
        data = self.row_data
        data = RowData(self.indptr, {"indices": self.indices}, {}) if data is None else data
        arrays = {"indptr": data.indptr, **data.by_nonzero, **data.by_sample}
        return {f"{self.rows_name}: {name}": array for name, array in arrays.items()}

    def over(self, data: RowData) -> Kernel:
        """Return the same updates over other rows, which have the coordinates and the array names of `row_data`."""
        raise NotImplementedError

    def renumbered(self, places: torch.Tensor, num_coordinates: int) -> Kernel:
        """Return the same updates for a model that stores coordinate j at places[j].

        Args:
            places: int64, shape (coordinates,), different numbers below `num_coordinates`.
        """
        raise NotImplementedError

    def __call__(
        self,
        model: Model,
        samples: torch.Tensor,
        learning_rate: float,
        access: Access | None = None,
        salt: int = 0,
        *,
        lane: int = 0,
    ) -> float:
        """Apply one update per sample, in order, to `model` in place. Releases the interpreter's lock.

        Args:
            model: shape (parameters,), contiguous; other workers may write to it at the same time.
            samples: int32 indices, shape (n,).
            access: how updates reach the model; lock-free by default.
            salt: the start of the sequence of random numbers, < 2^63; n of them are used.
            lane: the address of a real thread's record (`lanes.py`), through which it gets further chunks; 0 for none.

        Returns:
            the seconds of waiting for locks that other workers held.
        """
        access = access or Access()
        scratch = np.empty(self.scratch_bytes, np.uint8) if self.scratch_bytes else None
        try:
            loop = run if self.is_cached else run_uncached
            data = (self.native(), native_model(model), samples.numpy())
            step = native_step(learning_rate, access, scratch=0 if scratch is None else scratch.ctypes.data)
            has_locks = access.code > ATOMIC  # only "none" and "atomic" have none
            words = access.words.numpy() if has_locks or access.delay_s else None  # None selects the plain loop
            return loop(*data, step, np.uint64(salt), access.code, words, float(access.delay_s), lane)
        except Exception:
            abandon_locks(access.words)
            raise

    @property
    def is_cached(self) -> bool:
        """Whether its compiled code is cached: not for users' kernels, as changes in other files would go unnoticed."""
        return type(self).__module__.startswith("harness.kernels.")

    def agrees(self, other: Kernel) -> bool:
        """Return whether both are the same update of the same data in the same memory."""
        if self is other:
            return True
        return type(self) is type(other) and _list_addresses(self.native()) == _list_addresses(other.native())

    def warm_up(self, model: Model, access: Access | None = None) -> None:
        """Compile for models like `model`, which is not changed, so that the clock does not include it."""
        self(model, torch.empty(0, dtype=torch.int32), 0.0, access)

    def count_samples(self) -> int:
        """Return the number of samples. A kernel that builds `indptr` on demand overrides this."""
        return len(self.indptr) - 1

    def nonzeros(self, samples: torch.Tensor) -> int:
        """Return the exact number of coordinates that a chunk of samples touches, which decides its cost."""
        return int((self.indptr[samples + 1] - self.indptr[samples]).sum())


def _list_addresses(native: tuple) -> list[Any]:
    """Return the content of a NamedTuple, with the addresses of arrays instead of their values."""
    places: list[Any] = []
    for part in native:
        if isinstance(part, np.ndarray):
            places.append((part.ctypes.data, part.shape, part.dtype))
        else:
            places.append(_list_addresses(part) if isinstance(part, tuple) else part)
    return places


def native_model(model: Model) -> np.ndarray | Hot:
    """Return a model in the form that compiled code takes."""
    if isinstance(model, SplitModel):
        addresses = (model.cold.data_ptr(), model.hot.data_ptr(), model.slots.data_ptr())
        return Hot(*addresses, number=model.cold[:0].numpy(), prefix=model.prefix)  # `number` only carries the dtype
    return model.numpy()


def native_step(learning_rate: float, access: Access, scratch: int = 0) -> Step:
    """Return the settings of a chunk in the form that compiled code takes."""
    return Step(float(learning_rate), access.locking == "atomic", float(access.quantum), scratch)
