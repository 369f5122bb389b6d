"""Let the work of a script cost virtual time: its operators, on GPUs if there are any, and its data loaders."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from hardware.launcher.simulated.cuda.kernels import flex
from hardware.launcher.simulated.gpu_opening import Opening, has_gpus
from hardware.launcher.simulated.ranks.device import RankHost
from hardware.launcher.simulated.timing import inference, notes
from hardware.launcher.simulated.timing.loading import Loading
from hardware.launcher.simulated.timing.profiler import Profiler
from hardware.simulated.costs.compute import Compute
from harness.environment.dispatch_mode import DispatchMode
from harness.errors import UserError


class ScriptCosts:
    """The costs of a script in the process of one rank.

    Args:
        compute: what computing costs on the rank's device.
        names_gpus: whether the text of the script names GPUs, so that it gets them before it asks.
    """

    def __init__(self, device: RankHost, compute: Compute, names_gpus: bool) -> None:
        self._device = device
        self._names_gpus = names_gpus
        self._loading = Loading(device.engine)
        self._gpus = Opening(device, compute) if has_gpus(compute) else None
        self._meter = self._gpus.watch() if self._gpus else compute.watch(device.charge, device.read, lambda: False)

    @contextmanager
    def watch(self) -> Iterator[None]:
        """Charge what the script does in this block."""
        flex.install()
        self._loading.install()
        if isinstance(self._meter, DispatchMode):  # else time is measured on this machine, as torch's profiler does
            Profiler(self._device, self._meter).install()
            inference.install()
        if self._gpus is not None:
            self._gpus.offer()
            if self._names_gpus:
                with suppress(UserError):  # the script gets the error if it uses a GPU
                    self._gpus.open()
        with self._meter:
            yield

    def peak_bytes(self) -> int | None:
        """Return the most memory that the rank's tensors have taken on a GPU; None if it has used none."""
        return None if self._gpus is None else self._gpus.peak_bytes()

    def unpriced(self) -> dict[str, int]:
        """Return the number of calls of each operator that has no price of its own."""
        return dict(getattr(self._meter, "unpriced", {}))  # measured time needs no prices

    def notes(self) -> list[str]:
        """Return sentences about work that was not timed as on a real machine."""
        if self._gpus is not None:
            self._gpus.note_sharing()
        self._loading.note_untimed()
        return notes.notes()
