"""The names by which messages refer to the settings of a split model. An inner step has other names."""

from typing import ClassVar, NamedTuple

from harness.rules import Component


class SettingNames(NamedTuple):
    """The names under which users type the settings of a split model.

    Args:
        prefix: the path of the component that has the settings.
        num_workers: the setting that gives the number of workers that split one model.
        pipeline_schedule: the option group of the pipeline schedule.
    """

    prefix: str
    num_workers: str
    pipeline_schedule: str


ALGORITHM_NAMES = SettingNames("algorithm", "hardware.num_workers", "algorithm/pipeline_schedule")
_INNER_SCHEDULE = "algorithm/pipeline_schedule@algorithm.inner.pipeline_schedule"
INNER_NAMES = SettingNames("algorithm.inner", "algorithm.inner.num_workers", _INNER_SCHEDULE)


class NamedSettings(Component):
    """The base class of settings that both an algorithm and an inner step may have."""

    setting_names: ClassVar[SettingNames] = ALGORITHM_NAMES
