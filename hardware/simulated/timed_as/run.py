"""Predicts the large model once, and then trains the small model with the predicted times."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from typing import override

import numpy as np

from hardware.base import Execution
from hardware.simulated.costs.compute import Charge, Compute, Made, Roofline
from hardware.simulated.execution.description import Description
from hardware.simulated.network.base import Network
from hardware.simulated.network.measured import MISSING_TESTS
from hardware.simulated.timed_as.playing import ProfilePlayer
from hardware.simulated.timed_as.profile import Profile
from hardware.simulated.timed_as.recording import ProfileRecorder
from harness.core.program.program import Program
from harness.errors import UserError
from harness.problems.outline import shapes_of
from harness.state.parameters import trainable

_MATMULS = 3  # matmuls per weight and pass: one forward, two backward
_ERRORS = (*(f"predicted/step_error_frac{end}" for end in ("", "_max", "_low", "_high")), "predicted/error_basis")
_profiles: dict[str, Profile] = {}  # this process's cache, since trials, seeds and restarts need the same profile again


def execute(hardware: Description, program: Program, progress: Callable[[int], None]) -> Execution:
    """Train the small model of `program` with the times of the large model, whose program is `program.timed_as`."""
    assert program.timed_as is not None
    profile = profile_of(hardware, program.timed_as)
    if profile.failure is not None:
        return Execution(failure=profile.failure)
    algorithm = program.algorithm
    attempt = program.attempt
    large = list(trainable(shapes_of(program.timed_as.problem)).values())
    small = list(trainable(shapes_of(program.problem)).values())
    ratio = sum(parameter.nbytes for parameter in large) / sum(parameter.nbytes for parameter in small)

    def scale_device(compute: Compute) -> Compute:
        return Unwatched(compute.jitter, compute.streams) if profile.has_whole_steps else scaled(compute, ratio)

    compute_from_rank = {rank: scale_device(compute) for rank, compute in hardware.compute_from_rank.items()}
    checkpoint_settings = replace(attempt.settings, bytes_per_s=attempt.settings.bytes_per_s / ratio)
    batch_size = algorithm.count_batch_samples(program.problem)
    player = ProfilePlayer(profile, batch_size, kernels=_MATMULS * len(large) * algorithm.known_settings.accumulate)
    if algorithm.synchronous:
        player.steps_before = attempt.start.updates if attempt.start else 0
    rescaled = replace(hardware, compute=scale_device(hardware.compute), compute_from_rank=compute_from_rank)
    rescaled_program = replace(program, attempt=replace(attempt, settings=checkpoint_settings))
    execution = rescaled.followed(rescaled_program, progress, player)

    # Memory and the errors of the prediction are those of the large model.
    peaks = [rank.peak_bytes for rank in profile.ranks]
    execution.workers = [replace(worker, device_peak_bytes=peaks[worker.rank]) for worker in execution.workers]
    execution.metrics = {key: value for key, value in execution.metrics.items() if not key.startswith("mem/")}
    copied_keys = [*_ERRORS, "sim/unpriced_operators"]
    if "sim/busiest_link" not in execution.metrics:
        copied_keys += ["sim/busiest_link", "sim/busiest_link_frac"]
    execution.metrics |= {key: profile.metrics[key] for key in copied_keys if key in profile.metrics}
    if missing := {*execution.metrics.get(MISSING_TESTS, ()), *profile.metrics.get(MISSING_TESTS, ())}:
        execution.metrics[MISSING_TESTS] = sorted(missing)
    execution.metrics["timed_as/predicted_step_s"] = profile.metrics["predicted/step_s"]
    return execution


def profile_of(hardware: Description, large: Program) -> Profile:
    """Return the costs of a program with fake tensors, on devices without slowdowns.

    The training run does not simulate the collectives inside the recorded work. So if their links have background
    traffic or a changed speed, the program is predicted again with these slower links.
    """
    network = hardware.network
    even = hardware.even()  # without jitter, stragglers, background traffic and changes of links
    profile = _predict_profile(even, large)
    if network == even.network:
        return profile
    links = _find_links_inside(network, hardware.workers_offered, list(profile.groups))
    for link in links & network.changes.keys():
        if any(network.changes[link]):  # the keys are the times of the changes, so this finds one that is not 0
            rule = f"must change {link} only at time 0, since it carries collectives that are timed as a whole"
            return Profile(failure=UserError(f"hardware.network.changes {rule}, got {network.changes[link]}"))
    background = {link: rate for link, rate in network.background.items() if link in links}
    changes = {link: factors for link, factors in network.changes.items() if link in links}
    if not (background or changes):
        return profile
    slower = replace(network, background=background, changes=changes)
    return _predict_profile(replace(even, network=slower, collapse="none"), large)


def _predict_profile(hardware: Description, program: Program) -> Profile:
    """Return the profile of a program. It is predicted once in a process, whatever the learning rate."""
    key = repr((hardware, replace(program.algorithm, learning_rate=1.0), program.problem))
    if key not in _profiles:
        recorder = ProfileRecorder(program)
        profile = recorder.profile(hardware.followed(program, lambda samples: None, recorder))
        if isinstance(profile.failure, KeyboardInterrupt):
            return profile
        _profiles[key] = profile
    return _profiles[key]


def _find_links_inside(network: Network, num_ranks: int, groups: Sequence[tuple[int, ...]]) -> set[str]:
    """Return the links that these groups may use, and the links of symmetric groups that were not simulated."""
    # Find the narrowest level that no group crosses: a device, a host, a site or the whole cluster.
    for unit_of_rank in (np.arange(num_ranks), network.hosts(num_ranks), network.sites(num_ranks), np.zeros(num_ranks)):
        if all(np.ptp(unit_of_rank[list(group)]) == 0 for group in groups):  # ptp is 0 if all have the same unit
            break
    share_unit = unit_of_rank[:, None] == unit_of_rank  # (ranks, ranks)
    pairs = np.argwhere(share_unit & ~np.eye(num_ranks, dtype=bool))  # (pairs, 2): a source and another destination
    wires = network.wires(num_ranks)
    if len(pairs) == 0:
        return set()
    return {wires.names[link] for link in np.unique(wires.route(*pairs.T)) if link >= 0}  # routes are padded with -1


def scaled(compute: Compute, ratio: float) -> Compute:
    """Return a device on which an operator takes as long as it would on tensors `ratio` times as large.

    The scaling is exact for elementwise operators and reductions, which make up outer optimizers and mixing.
    """
    assert isinstance(compute, Roofline)
    return replace(
        compute,
        flops_per_s={dtype: rate / ratio for dtype, rate in compute.flops_per_s.items()},
        memory_bytes_per_s=compute.memory_bytes_per_s / ratio,
        host_bytes_per_s=compute.host_bytes_per_s and compute.host_bytes_per_s / ratio,
        cached_bytes_per_s={size / ratio: rate / ratio for size, rate in compute.cached_bytes_per_s.items()},
        operator_byte_s={name: ratio * byte_s for name, byte_s in compute.operator_byte_s.items()},
        peak_flops_per_s={},
        kernels=None,
    )


@dataclass(frozen=True)
class Unwatched(Compute):
    """A device whose operators cost nothing, since whole steps are charged."""

    @override
    def batch_s(self, num_samples: int) -> float:
        return 0.0

    @override
    def watch(
        self, charge: Charge, read: Callable[[], None], free: Callable[[], bool], made: Made | None = None
    ) -> AbstractContextManager[object]:
        return nullcontext()

    @property
    @override
    def kernel(self) -> None:
        return None
