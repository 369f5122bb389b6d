"""Give a rank its GPUs as soon as its script asks `torch.cuda` or `torch.accelerator` for them.

Until then torch finds none, as in a script that was written for CPUs. If the text of a script names GPUs, the C++
library that simulates them (`cuda/native/`) is loaded before ranks are forked, so that they share its memory.
"""

import ctypes
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any

import torch
import torch.accelerator

from hardware.launcher.simulated.cuda import compiled_code, functions, patches, refusals, streams
from hardware.launcher.simulated.cuda.allocator import FusedMemory
from hardware.launcher.simulated.cuda.driver import CUDA_VERSION, NCCL_VERSION, VISIBLE, Driver, make_counters
from hardware.launcher.simulated.cuda.library import NoGpus, library
from hardware.launcher.simulated.cuda.metering import ChargingMode
from hardware.launcher.simulated.cuda.stand_ins import nvidia_smi, packages
from hardware.launcher.simulated.cuda.triton_kernels import hooks
from hardware.launcher.simulated.ranks.device import RankAccelerator, RankHost
from hardware.launcher.simulated.ranks.engine import in_main_thread
from hardware.launcher.simulated.timing import compiling
from hardware.launcher.simulated.timing.notes import note
from hardware.simulated.costs.compute import Compute, Roofline
from hardware.simulated.costs.gpu.cuda_operators import REPLACEMENTS
from harness.environment.patching import patch
from harness.environment.torch_private import require
from harness.kernels.cache import cache_folder

_GPU_WORDS = ("cuda", "torch.accelerator")  # a script with one of these in its text is expected to use GPUs
_QUERIES = ("is_available", "device_count")  # the functions by which a script, and torch itself, asks for GPUs
_TORCH = os.path.join(os.path.dirname(torch.__file__), "")
_counters = list[IO[bytes]]()  # the memory counters of the ranks that are being forked


def names_gpus(script: Path, arguments: Sequence[str]) -> bool:
    """Return whether the text of a script or its arguments name GPUs."""
    text = script.read_text("utf-8", "replace")
    return any(word in source for source in (text, *arguments) for word in _GPU_WORDS)


def has_gpus(compute: Compute) -> bool:
    """Return whether the simulated device is a GPU that `torch.cuda` can describe."""
    return isinstance(compute, Roofline) and compute.streams and compute.gpu is not None


def prepare() -> None:
    """Load the C++ library for all ranks. If that fails, a rank that asks for a GPU gets the error."""
    with suppress(NoGpus):
        library()


@contextmanager
def shared_by(num_ranks: int) -> Iterator[None]:
    """Let the ranks that are forked in this block see what the others take of a GPU's memory."""
    with TemporaryFile() as counters:
        make_counters(counters, num_ranks)
        _counters.append(counters)
        try:
            yield
        finally:
            _counters.pop()


class Opening:
    """The GPUs of one rank. `offer` patches `torch.cuda` before the script runs, and `open` makes them appear."""

    def __init__(self, device: RankHost, compute: Compute) -> None:
        assert isinstance(device, RankAccelerator) and isinstance(compute, Roofline) and compute.gpu is not None
        self._device = device
        self._costs = ChargingMode(device, compute, compute.gpu, use=ctypes.c_bool(False))  # no GPU is in use yet
        self._until_open = ExitStack()  # the contexts that `open` leaves
        num_gpus = int(os.environ["LOCAL_WORLD_SIZE"])
        host = int(os.environ["GROUP_RANK"])
        memory_bytes = int(compute.memory_bytes or sys.maxsize)
        self._driver = Driver(compute.gpu, memory_bytes, num_gpus, host, _counters[-1] if _counters else None)

    def watch(self) -> AbstractContextManager[object]:
        """Return a context whose operators cost virtual time."""
        return self._costs

    def peak_bytes(self) -> int | None:
        """Return the most memory that the rank's tensors have taken on a GPU; None if it has used none."""
        return max((usage.most_bytes for usage in self._driver.used()), default=None)

    def note_sharing(self) -> None:
        """Add a note if ranks and GPUs were not one to one, which the predicted times assume."""
        used = self._driver.used()
        # `taken_bytes` points to what all ranks have reserved on a GPU, and `reserved_bytes` is this rank's part.
        if any(usage.taken_bytes[0] > usage.reserved_bytes.current for usage in used):
            note(
                "several ranks had tensors on one GPU: they shared its memory, but each was timed as if it computed "
                "there alone; call torch.cuda.set_device first, and give torch.load a map_location"
            )
        elif len(used) > 1:
            note("a rank had tensors on several GPUs, and all its operators were timed as if they ran on one")

    def offer(self) -> None:
        """Prepare `torch.cuda`, and let the functions by which scripts begin to use GPUs open them."""
        driver = self._driver
        costs = self._costs
        functions.install(
            functions.devices(driver, self.open)
            | functions.random_numbers(driver, torch.initial_seed())
            | functions.memory(driver, self._device.synchronize)
            | functions.streams(self._device)
            | {"_C._cuda_set_sync_debug_mode": partial(setattr, costs, "sync_debug_mode")}
            | {"_C._cuda_get_sync_debug_mode": lambda: costs.sync_debug_mode}
        )
        refusals.refuse_all()
        compiled_code.refuse()
        packages.install()
        hooks.install(costs)
        nvidia_smi.install(cache_folder(), driver.description(torch.version.cuda or CUDA_VERSION))
        compiling.regions = costs.regions
        REPLACEMENTS.thread.meter = costs.meter  # collectives end its fused kernel
        self._until_open.enter_context(REPLACEMENTS.charge_to(costs.meter))  # the CPU stands for the accelerator
        patches.tensor_types()
        for module, names in ((torch.cuda, _QUERIES), (torch.accelerator, (*_QUERIES, "current_accelerator"))):
            for name in names:
                patch(module, name, self._wrap_query(getattr(module, name)))
        os.register_at_fork(after_in_child=self._disable_in_fork)

    def open(self) -> None:
        """Give `torch.cuda` its GPUs.

        Raises:
            NoGpus: if they cannot be simulated here.
        """
        driver = self._driver
        costs = self._costs
        if driver.is_loaded:
            return
        require("a script on simulated GPUs")
        driver.load()
        if torch.version.cuda is None:
            functions.install({"version.cuda": CUDA_VERSION, "cuda.nccl.version": lambda: NCCL_VERSION})
        if in_main_thread():
            self._until_open.close()
        use = costs.use = driver.flag("is_used")  # from now on the C++ library tells whether a GPU was used
        costs.explain = partial(patches.as_on_cuda, driver.native)
        costs.memory = FusedMemory(driver.native)
        self._device.is_apart = lambda: use.value  # once a GPU is used, tensors on the CPU belong to the host
        functions.install(streams.of_the_accelerator())
        patches.apply(driver.native, driver.capability)
        self._wait_to_print()

    def _wait_to_print(self) -> None:
        """Let the host wait for a GPU tensor that it prints. Dispatch modes do not see the operators of printing."""
        to_text = torch.Tensor.__repr__

        def wait_and_format(tensor: torch.Tensor, **options: Any) -> str:
            if tensor.is_cuda:
                self._costs.wait()
            return to_text(tensor, **options)

        patch(torch.Tensor, "__repr__", wait_and_format)

    def _disable_in_fork(self) -> None:
        """Make the GPUs unusable in a process that the rank has forked, as CUDA does."""
        if self._driver.is_loaded:
            self._driver.flag("is_forked").value = True

    def _wrap_query(self, answer: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a query so that it opens the GPUs when the script or a package calls it, but not when torch does."""

        def ask(*arguments: Any, **options: Any) -> Any:
            if not self._driver.is_loaded and not sys._getframe(1).f_code.co_filename.startswith(_TORCH):
                self.open()  # may raise: if the answer were "none", the script would report times of another program
            if self._driver.is_loaded and not self._driver.visible():
                self._costs.use.value = True  # its tensors are the host's, and not taken for the accelerator's
                note(f"{VISIBLE} hid all GPUs from a rank, whose host has {self._driver.num_gpus}, numbered from 0")
            return answer(*arguments, **options)

        return ask
