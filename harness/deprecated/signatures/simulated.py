"""Old arguments and members of the simulator."""

from collections.abc import Callable, Hashable, Sequence
from dataclasses import replace
from inspect import Parameter, Signature, signature
from typing import Any, NoReturn

import torch

from hardware.simulated.communication.exchange import Exchange, Part
from hardware.simulated.communication.fabric import Fabric
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.network import solver
from hardware.simulated.network.links import Links
from hardware.simulated.prediction import known_error as errors
from hardware.simulated.prediction.collapse.fabric import CollapsedFabric
from hardware.simulated.prediction.replay.links import ReservedLinks
from hardware.simulated.prediction.steps import Predicted, Steps
from hardware.simulated.shared_memory.memory import SharedMemory
from hardware.simulated.shared_memory.memory_records import Costs
from hardware.simulated.shared_memory.shared_models import SharedModels
from hardware.timeline import Exchanged
from harness.core.program.program import Program
from harness.deprecated.old_calls import adapt_field_order, only_if
from harness.errors import UserError

_PARTS = ["engine", "fabric", "compute", "num_ranks", "memory", "models"]
_STATE = ["counters", "tensors", "rows", "fake", "placement", "observations"]
_FLAGS = ["is_asynchronous", "has_rounds"]
_LATER = ["values", "monitor", "pause", "compute_from_rank"]


def _adapt_machine_with_flags() -> Callable[..., None]:
    """Return the adapter of a `Machine` with the two flags that a `PredictedPlace` has today."""
    flags = [Parameter(name, Parameter.POSITIONAL_OR_KEYWORD, default=False) for name in _FLAGS]
    parameters = [Parameter("self", Parameter.POSITIONAL_ONLY), *signature(Machine).parameters.values()]
    position = [parameter.name for parameter in parameters].index("placement")
    old = Signature([*parameters[:position], *flags, *parameters[position:]])

    def initialize(self: Machine, *arguments: Any, **options: Any) -> None:
        given = old.bind(self, *arguments, **options).arguments
        vars(self).update({name: given.pop(name, False) for name in _FLAGS})
        Machine.__init__(given.pop("self"), **given)

    def recognizes(arguments: tuple, options: dict[str, Any]) -> bool:
        return position < len(arguments) and isinstance(arguments[position], bool)

    vars(initialize).update(__signature__=old, recognizes=recognizes)
    return initialize


init_machine = (
    adapt_field_order(Machine, [*_PARTS, *_STATE], moved="counters", kind=dict),
    adapt_field_order(Machine, [*_PARTS, "meeting_s", *_STATE, *_LATER], moved="counters", kind=dict),
    _adapt_machine_with_flags(),
)
unset_flag = False
exchange_number = property(lambda part: -1 if part.exchange is None else part.exchange.number)
cores = property(lambda memory: memory.sockets * memory.cores_per_socket)


def init_fabric(self: Any, engine: Any, network: Any, protocol: Any, num_ranks: int, symmetry: Any = None) -> None:
    """Build a fabric, which becomes a `CollapsedFabric` if it gets a symmetry."""
    if symmetry is None:
        Fabric.__init__(self, engine, network, protocol, num_ranks)
        return
    self.__class__ = CollapsedFabric
    links = ReservedLinks(network, engine, symmetry)
    CollapsedFabric.__init__(self, engine, network, protocol, num_ranks, symmetry, links)


def begin_together(self: Links) -> None:
    """Do nothing. Only `CollapsedLinks` needs to know that all ranks are at the same virtual time now."""


def verdict(self: Links) -> str:
    """Return an empty string: all ranks are simulated, so no collapsing can have gone wrong."""
    return ""


def build_exchanged(cls: type[Exchanged], description: str, number: int, begin_s: float, end_s: float) -> Exchanged:
    """Return a part in an exchange that has no size, and for which the rank did not wait."""
    return cls(name=description, number=number, size_bytes=0, came_s=begin_s, begin_s=begin_s, end_s=end_s)


@only_if(lambda why: callable(why))
def init_part(
    self: Part,
    description: str,
    lane: Hashable,
    why: Callable,
    breaks: Callable,
    exchange: Exchange | None = None,
    gives: bool = False,
    peer: int | None = None,
) -> None:
    """Build a part that has no size, and whose name is its description."""
    Part.__init__(self, description, 0, description, lane, why, breaks, exchange=exchange, gives=gives, peer=peer)


def init_predicted(
    self: Predicted, steps: dict[int, Steps], finish_s: Sequence[float], num_ranks: int, samples: float
) -> None:
    """Build a prediction whose methods get the device as an argument."""
    Predicted.__init__(self, steps, finish_s, num_ranks, samples, _refuse_unknown_device)


def _refuse_unknown_device(rank: int) -> NoReturn:
    raise TypeError("this prediction does not know its devices: pass device_of to Predicted")


def predict_metrics(self: Predicted, program: Program, roofline: Any) -> dict[str, Any]:
    """Return the predictions for ranks that all have this device."""
    return Predicted.metrics(replace(self, device_of=lambda rank: roofline), program)


def find_shortage(self: Predicted, program: Program, roofline: Any) -> UserError | None:
    """Return an error if the memory of this device is too small, else None."""
    return Predicted.shortage(replace(self, device_of=lambda rank: roofline), program)


def mask_remote_ranks(self: SharedMemory, rank: int, num_ranks: int) -> int:
    """Return a bit for every rank that is on another socket than this one."""
    return sum(1 << other for other in range(num_ranks) if self.socket(other) != self.socket(rank))


def price_rows(self: SharedModels, rank: int, kernel: Any) -> tuple[float, float]:
    """Return the extra seconds per row and per nonzero, for rows that are in no cache."""
    return SharedModels.row_s(self, rank, kernel, samples=torch.empty(0), model_bytes=0)


def build_costs(
    cls: type[Costs],
    sample_s: float,
    nonzero_s: float,
    delay_s: float,
    atomic_s: float,
    wake_s: float,
    sleep_s: float,
    doze_s: float,
    futex_s: float,
    lock_s: float,
    spin_s: float,
    yield_s: float,
    line_shift: Any,
    block: Any,
    row_lines: tuple[float, float],
) -> Costs:
    """Return the costs of a worker that has its core to itself."""
    times_s = (sample_s, nonzero_s, delay_s, atomic_s, wake_s, sleep_s, doze_s, futex_s, lock_s, spin_s, yield_s)
    return cls(*times_s, line_shift=line_shift, block=block, row_lines=row_lines, crowding=1.0)


def run_solver(s: Any, until_s: float) -> int:
    """Pass `s` on as `state`."""
    return solver.run(s, until_s)


def start_job(s: Any, job: int, at_s: float) -> None:
    """Pass `s` on as `state`."""
    solver.start(s, job, at_s)


def why_unchecked(program: Any, period: float, has_slow_links: bool) -> str:
    """Return in words what a run has that none of the measured runs had."""
    return " or ".join(errors.find_unchecked(program, period, has_slow_links))


def beyond_dense(program: Any) -> str:
    """Return in words how a run's step differs from that of a dense model in 16 bits."""
    return " and ".join(errors.find_beyond_dense(program))


def _read_features(words: str) -> list[errors.Feature]:
    return [each for each in errors.Feature if each in words]


def known_error(devices: Any, axes: Any, host_frac: float, unchecked: str = "", beyond: str = "") -> dict[str, Any]:
    """Return the known error of a prediction whose features are given in words."""
    return errors.known_error(devices, axes, host_frac, _read_features(unchecked), _read_features(beyond))


vars(known_error)["recognizes"] = lambda given, named: any(type(each) is str for each in (*given, *named.values()))


def init_recording(self: Any, is_trial: bool, is_step: bool = False) -> None:
    """Build a recording whose first argument is given under its old name."""
    type(self).__init__(self, is_trial, is_step)


def recording(self: Any, is_trial: bool = False, is_step: bool = False) -> Any:
    """Record the work of a block, with the first argument under its old name."""
    return self.recording(is_trial, is_step)
