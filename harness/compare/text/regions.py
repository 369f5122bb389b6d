"""Names some of the values of the swept settings, as in "up to bandwidth=5 MB/s"."""

from collections.abc import Sequence
from typing import Any

from harness.compare.grouping.design import Design, order_value
from harness.compare.reading.settings import COLUMNS
from harness.compare.text.sentences import join_words
from harness.compare.verdict.contests import Contest

LISTED = 3  # the most values that a sentence lists


def describe_region(region: Sequence[Contest], contests: Sequence[Contest]) -> str:
    """Name `region`, a subset of `contests`: by the values of one setting, or else by counting its cases."""
    design = contests[0].design
    varied = list_varied_settings(contests)
    if len(region) == len(contests):
        names = ["machine" if setting == "hardware" else design.name_factor(setting) for setting in varied]
        return f"for every {join_words(names)} tried"
    for setting in varied:
        values = sorted({contest.condition[setting] for contest in contests}, key=order_value)
        region_values = {contest.condition[setting] for contest in region}
        num_with_these_values = sum(contest.condition[setting] in region_values for contest in contests)
        if num_with_these_values == len(region):  # no contest outside the region has one of them
            words = _describe_values(design, setting, sorted(region_values, key=order_value), values)
            if words:
                return words
    if len(region) == 1:
        return describe_condition(design, {setting: region[0].condition[setting] for setting in varied})
    return f"in {len(region)} of {len(contests)} cases"


def list_varied_settings(contests: Sequence[Contest]) -> list[str]:
    """Return the settings in which some contests differ."""
    settings = contests[0].condition
    return [setting for setting in settings if len({contest.condition[setting] for contest in contests}) > 1]


def _describe_values(design: Design, setting: str, region_values: Sequence[Any], all_values: Sequence[Any]) -> str:
    """Return `region_values`, some of a factor's ascending `all_values`, as a range or short list; "" if neither."""
    start = all_values.index(region_values[0])
    is_range = len(region_values) > 1 and region_values == all_values[start : start + len(region_values)]
    if is_range and design.is_numeric(setting) and None not in all_values:
        least = design.name_value(setting, region_values[0])
        most = design.name_value(setting, region_values[-1])
        if start == 0:
            return f"up to {most}"
        return f"from {least} on" if region_values[-1] == all_values[-1] else f"from {least} to {most}"
    if len(region_values) > LISTED:
        return ""
    return join_words([describe_condition(design, {setting: value}) for value in region_values])


def describe_condition(design: Design, values: dict[str, Any]) -> str:
    """Return a condition with its preposition, such as "at bandwidth=5 MB/s" or "on sim_ethernet"."""
    name = design.name_condition(values)
    if all(value is None for value in values.values()):
        return f"with {name}"
    first_factor = next(iter(values))
    return f"on {name}" if first_factor in COLUMNS else f"at {name}"  # `COLUMNS` are problem, algorithm and hardware
