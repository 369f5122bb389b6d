"""Finds the jobs of a sweep that differ only in their timing, so that one of them trains for all.

That job records a "tape" of its training, which the others play on their own machines to get their times. No job ever
waits for a tape: without one, it trains. `taped_job.py` records and plays the tapes.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any, NamedTuple

from omegaconf import DictConfig

from hardware.simulated.costs.compute import Fixed, Roofline
from hardware.simulated.machine import Simulated
from harness.commands.sweeps import journal
from harness.core.contract import interleaving
from harness.errors import require
from harness.records.dependencies import has_user_code
from harness.records.index import key
from harness.runner.setup import Setup
from harness.settings.build import class_path

SETTING = "hydra.sweeper.train_once"
WORTH_A_NOTE_S = 120.0  # a sweep names the setting if it may have saved this much


class Training(NamedTuple):
    """The identity of a job, apart from its network, stragglers, slowdowns and jitter."""

    key: str  # a hash of all other settings
    has_user_code: bool


def identify_training(setup: Setup) -> Training | None:
    """Return the training of a job; None if the job always trains by itself."""
    hardware = setup.hardware
    settings = setup.settings
    if type(hardware) is not Simulated or not all(isinstance(device, Roofline | Fixed) for device in hardware.devices):
        return None  # only simulations whose compute times come from a formula share a training
    if setup.problem.is_fake or setup.timed_as is not None or setup.algorithm.needs_shared_memory:
        return None
    has_faults = hardware.deaths or settings.faults.is_on or settings.faults.availability
    if has_faults or settings.checkpoint.is_on:
        return None
    components: list[Any] = [setup.problem, setup.algorithm, setup.data]
    # The protocol's settings may hold the network's rates, so hash only what ranks can see: its class and its library.
    protocol = [class_path(hardware.protocol), hardware.protocol.library]
    machine = _describe_settings(hardware.even()) | {"network": None, "protocol": protocol}  # `even`: no stragglers
    try:
        name = key({"machine": machine, "others": _describe_settings([*components, settings])})
    except TypeError:  # JSON cannot express a setting of a user's class, so two values might look equal
        return None
    return Training(name, has_user_code([*components, hardware]))


def read_setting(config: DictConfig) -> bool | str:
    """Return whether jobs share their training: True, False, or "auto" for those whose code is all built in."""
    value = config.hydra.sweeper.get("train_once", "auto")
    require(type(value) is bool or value == "auto", SETTING, "must be auto, true or false", value)
    return value


def group_jobs(trainings: Mapping[int, Training | None], setting: bool | str) -> dict[int, str]:
    """Return the key of each job that shares its training with another, by the job's number."""
    counts = Counter(trainings.values())
    keys = {}
    for number, training in trainings.items():
        if training is None or counts[training] == 1:
            continue
        if setting is True or (setting == "auto" and not training.has_user_code):
            keys[number] = training.key
    return keys


def order_jobs(numbers: Sequence[int], keys: Mapping[int, str], num_cores: int) -> list[int]:
    """Return the order in which jobs begin side by side. Those that can use a tape let other trainings go first.

    >>> order_jobs(range(8), dict(enumerate("aabbccdd")), num_cores=2)
    [0, 2, 4, 1, 6, 3, 5, 7]
    """
    first_places: dict[str | int, int] = {}  # by training, the place in the queue of the job that records it
    places: dict[int, float] = {}
    for number in numbers:
        training = keys.get(number, number)  # a job that shares nothing has its own training, named by its number
        if training in first_places:  # it begins after `num_cores` further trainings; the 0.5 puts it behind the last
            places[number] = first_places[training] + num_cores + 0.5
        else:
            first_places[training] = len(first_places)
            places[number] = first_places[training]
    return sorted(numbers, key=places.__getitem__)


def suggest_setting(directory: Path, trainings: Mapping[int, Training | None], num_cores: int) -> str:
    """Return a sentence if jobs with a user's code have spent minutes on repeating a training; otherwise ""."""
    keys = group_jobs(trainings, True)  # the jobs that could have shared a training
    shared = group_jobs(trainings, "auto")  # the jobs that were allowed to
    entries = journal.read(directory)
    trained = set()
    repetitions_s = []
    for position, number in enumerate(order_jobs(list(trainings), keys, num_cores)):
        ended = entries.get(number)
        needs_setting = number in keys and number not in shared
        if not needs_setting or ended is None or ended.status != "finished":
            continue
        depends_on_timing = (directory / ended.folder / interleaving.FILE).exists()  # written by asynchronous runs
        began_later = position >= num_cores  # the first jobs all begin at once, before any tape exists
        if keys[number] in trained and began_later and not depends_on_timing:
            repetitions_s.append(ended.took_s)
        trained.add(keys[number])
    if sum(repetitions_s) < WORTH_A_NOTE_S:
        return ""
    cost = f"jobs that differ from an earlier one only in their timing took {sum(repetitions_s) / 60:.0f} minutes"
    return f"{cost}: with {SETTING}=true they reuse its training, but your code then prints and writes only once"


def _describe_settings(value: Any) -> Any:
    """Return the settings of a component, with its class and the classes of all its parts."""
    if is_dataclass(type(value)):
        settings = {field.name: _describe_settings(getattr(value, field.name)) for field in fields(value)}
        return settings | {"_target_": class_path(value)}
    if isinstance(value, Mapping):
        return {name: _describe_settings(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_describe_settings, value))
    return value
