"""The settings in which the jobs of a sweep differ, for their names, folders and records."""

import math
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

from hydra.core.override_parser.overrides_parser import OverridesParser
from hydra.core.override_parser.types import ChoiceSweep, Override, RangeSweep, ValueType
from omegaconf import OmegaConf

from harness.environment.sizes import JOBS
from harness.errors import UserError
from harness.records.canonical import digest
from harness.settings.from_environment import unless_read

LONG = 40  # the longest value, in characters, that a name shows in full
LONGEST_FOLDER = 120  # the most characters in a folder's name; file systems allow 255 bytes
NAMED = ("algorithm", "hardware", "seed")  # every run's name shows these anyway
BY_OPTION = ("problem", "data")  # groups whose option appears in a name without the group's name


def parsed(overrides: Sequence[str]) -> list[Override]:
    """Return overrides as Hydra reads them. They are cached: do not change them."""
    return [_parse_override(override) for override in overrides]


@lru_cache(1024)
def _parse_override(override: str) -> Override:
    return OverridesParser.create().parse_overrides([override])[0]


def settings_of(overrides: Iterable[Override]) -> dict[str, Any]:
    """Return the value of every setting and choice in the overrides. A later override of a key wins.

    >>> settings_of(parsed(["seed=1", "algorithm/optimizer@algorithm.outer=adam", "++hardware.stragglers={3: 4.0}"]))
    {'seed': 1, 'algorithm/optimizer@algorithm.outer': 'adam', 'hardware.stragglers': {3: 4.0}}
    """
    return {override.get_key_element().lstrip("+~"): override.value() for override in overrides}


def varying(overrides: Iterable[Override]) -> dict[str, int]:
    """Return the settings to which a sweep gives several values, with the length of the longest value.

    >>> varying(parsed(["algorithm=ddp,gossip", "seed=0,1", "seed=2", "algorithm.learning_rate=interval(0,1)"]))
    {'algorithm': 6, 'algorithm.learning_rate': 10}
    """
    last = {override.get_key_element().lstrip("+~"): override for override in overrides}
    values = {key: _list_sweep_values(override) for key, override in last.items()}
    return {key: max(map(len, texts)) for key, texts in values.items() if len(texts) > 1}


def num_values(override: Override) -> int:
    """Return the number of values in a range or a list of choices, without expanding it; 1 for other overrides.

    >>> [*map(num_values, parsed(["seed=range(0,1000000000,2)", "x=range(0,1,0.25)", "seed=1,2", "seed=1"]))]
    [500000000, 4, 2, 1]
    """
    value = override.value()
    if isinstance(value, RangeSweep):
        steps = (float(value.stop or 0) - float(value.start or 0)) / float(value.step) if value.step else math.inf
        return max(0, math.ceil(steps)) if abs(steps) < sys.maxsize else sys.maxsize
    return len(value.list) if isinstance(value, ChoiceSweep) else 1


def expand_values(override: Override) -> list[str]:
    """Return the values of a list, a range or a glob, as they would be typed.

    Raises:
        UserError: if there are none, or if a glob was parsed without the loader that knows the options.
    """
    is_glob = override.value_type is ValueType.GLOB_CHOICE_SWEEP
    if is_glob and override.config_loader is None:
        raise UserError(f"{override.input_line} works only in a sweep: list the options, with commas between them")
    values = list(override.sweep_string_iterator())
    if values:
        return values
    if is_glob:
        fix = "change the pattern, or name the folder of your own options with --config-dir"
        raise UserError(f"{override.input_line} matches no option: {fix}")
    raise UserError(f"{override.input_line} has no values: give it at least one (a range excludes its end)")


def _list_sweep_values(override: Override) -> list[str]:
    if not override.is_sweep_override():
        return [""]  # a single value, whose text does not matter
    is_listed = override.is_discrete_sweep() and override.value_type is not ValueType.GLOB_CHOICE_SWEEP
    if is_listed and num_values(override) <= JOBS.most:
        return list(override.sweep_string_iterator())
    return ["?" * 10] * 2  # the values are unknown until the sweeper chooses, so two placeholders stand for them


def label(overrides: Iterable[Override], varies: Iterable[str]) -> str:
    """Return the values of one job for the settings that vary, as typed.

    >>> label(parsed(["algorithm=ddp", "seed=0", "algorithm.linear_scaling=true"]), ["algorithm.linear_scaling"])
    'algorithm.linear_scaling=true'
    """
    texts = {}
    for override in overrides:
        text = override.get_value_element_as_str()
        texts[override.get_key_element().lstrip("+~")] = text.lower() if isinstance(override.value(), bool) else text
    return " ".join(f"{key}={texts[key]}" for key in varies if key in texts)


def job_folder(*, _root_: Any) -> str:
    """Return the name of a job's folder: `${job_folder:}` in the job's configuration."""
    hydra = _root_.hydra
    return folder_name(hydra.job.num, hydra.runtime.choices, _root_.seed, varied_in(hydra))


def for_name(varied: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any], list[str]]:
    """Return the varied settings that a run's name shows: the algorithm's, the hardware's, and all others.

    >>> for_name({"algorithm/optimizer@algorithm.outer": "adam", "hardware.network.latency_s": 0.1, "problem": "cnn"})
    ({'outer': 'adam'}, {'network.latency_s': 0.1}, ['cnn'])
    """
    by_group: dict[str, dict[str, Any]] = {"algorithm": {}, "hardware": {}}
    others = []
    for key, value in varied.items():
        group, _, name = (key.partition("@")[2] or key.replace("/", ".")).partition(".")
        if key in BY_OPTION:
            others.append(str(value))
        elif group in by_group and name:
            by_group[group][name] = _shorten_value(value)
        elif key not in NAMED:
            others.append(f"{key}={_shorten_value(value)}")
    return by_group["algorithm"], by_group["hardware"], others


def folder_name(number: int, choices: Mapping[str, str], seed: object, varied: Mapping[str, Any]) -> str:
    """Return the name of a job's folder: its number, which makes it unique, and its varied settings.

    The name needs no quoting in a shell or in Hydra (`replay=...`).

    >>> choices = {"algorithm": "ddp", "hardware": "sim_ethernet"}
    >>> folder_name(3, choices, 0, {"algorithm": "ddp", "problem": "cnn", "hardware.network.latency_s": 0.001})
    '3-ddp-sim_ethernet-cnn-latency_s_0.001-s0'
    """
    labels = []
    for key, value in varied.items():
        if key in BY_OPTION:
            labels.append(str(value))
        elif key not in NAMED:
            labels.append(f"{re.split(r'[./@]', key)[-1]}_{value}")
    name = "-".join([str(number), choices["algorithm"], choices["hardware"], *labels, f"s{seed}"])
    return re.sub(r"[^A-Za-z0-9._-]+", "_", name)[:LONGEST_FOLDER]


def _shorten_value(value: Any) -> Any:
    """Return a value for a name. A long one is truncated and gets a hash, so that names stay distinct."""
    text = str(value)
    return value if len(text) <= LONG else f"{text[: LONG - 9]}~{digest(value)[:8]}"


def varied_in(hydra: Any) -> dict[str, Any]:
    """Return the settings that a sweep varies, with a job's values, from Hydra's section of its configuration."""
    settings = settings_of(parsed(unless_read(hydra.overrides.task)))
    varies = OmegaConf.select(hydra, "callbacks.report.varies") or []
    return {key: settings[key] for key in varies if key in settings}
