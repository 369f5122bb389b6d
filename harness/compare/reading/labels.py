"""Labels such as `local_sgd(period=4)`, which show where runs differ.

Files and W&B get a label with the settings' own names and values. `format_label` writes it for people, and
`options.spell_label` also replaces the names of classes by their options.
"""

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from harness.compare.reading.settings import UNSET
from harness.terminal.numbers import TIME_UNITS, choose_unit

SHORT = 24  # the most characters of a label that a figure shows in full
LONG = 48  # the same for a table
DIGITS = 10  # settings are shown with so many significant digits that different ones never look alike
_BYTES = {"TB": 1e12, "GB": 1e9, "MB": 1e6, "kB": 1e3, "B": 1.0}
_BINARY_BYTES = {"GiB": 2.0**30, "MiB": 2.0**20, "KiB": 2.0**10}
_UNIT_SUFFIX = re.compile(r"(_bytes_per_s|_bytes|(?<!_per)_s)$")  # the "_s" of "latency_s", but not of "flops_per_s"
_NUMERIC_SETTING = re.compile(r"(?<=[(,])([\w.]+)=(\d[\d.]*(?:e[+-]?\d+)?)(?=[,)])")  # "latency_s=5e-05" in brackets
_CONSTANT = re.compile(r"(?<==)(True|False|None)(?=[,)]|$| )")  # the "True" of "bias=True"
_AS_ON_COMMAND_LINE = {"True": "true", "False": "false", "None": "null"}
_TUPLE_OF_NUMBERS = re.compile(r"(?<==)\(([\d.e, -]*)\)")  # the "(64, 32)" of "hidden_sizes=(64, 32)"


def differing(found: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return for each run the settings in which the runs differ, as text; "" if they do not.

    A setting that a run lacks is no difference.

    >>> differing([{"budget.epochs": 5, "algorithm.period": 2}, {"budget.epochs": 9, "algorithm.period": 2}])
    ['epochs=5', 'epochs=9']
    """
    values_by_name: dict[str, set] = {}
    for values in found:
        for name, value in values.items():
            values_by_name.setdefault(name, set()).add(value)
    names = [name for name, values in values_by_name.items() if len(values) > 1]
    labels = []
    for values in found:
        shown = [f"{shorten_setting(name)}={values[name]}" for name in names if values.get(name, UNSET) != UNSET]
        labels.append(",".join(shown))
    return labels


def shorten_setting(name: str) -> str:
    """Return the last part of a dotted name, unless that would be taken for the number of workers."""
    return name if name == "loader.num_workers" else name.rpartition(".")[2]


def drop_unit(name: str) -> str:
    """Return a setting's name without the unit that `format_value` shows.

    >>> drop_unit("bandwidth_bytes_per_s"), drop_unit("flops_per_s")
    ('bandwidth', 'flops_per_s')
    """
    return _UNIT_SUFFIX.sub("", name)


def format_value(name: str, value: Any) -> str:
    """Return a setting's value for people, with the unit in which the setting's name ends.

    >>> format_value("bandwidth_bytes_per_s", 1e10), format_value("latency_s", 5e-5), format_value("a_bytes", 2**21)
    ('10 GB/s', '50 µs', '2 MiB')
    """
    if value is None or isinstance(value, bool):
        return _AS_ON_COMMAND_LINE[str(value)]
    if isinstance(value, tuple):
        return f"[{','.join(format_value('', member) for member in value)}]"
    if type(value) not in (int, float) or not math.isfinite(value):
        return str(value)
    suffix = name.removeprefix(drop_unit(name))
    if not suffix:
        return f"{value:.{DIGITS}g}" if isinstance(value, float) else str(value)
    if suffix == "_s":
        units = TIME_UNITS if value else {"s": 1.0}
    else:
        is_round_only_in_binary = value % 1024 == 0 and value % 1000 != 0
        units = _BINARY_BYTES if is_round_only_in_binary else _BYTES
    unit, size = choose_unit(value, units, DIGITS)
    per_second = "/s" if suffix == "_bytes_per_s" else ""
    return f"{value / size:.{DIGITS}g} {unit}{per_second}"


def format_label(label: str) -> str:
    """Return a label in which times, sizes and bandwidths have units, and other values are written as they are typed.

    >>> format_label("mlp(hidden_sizes=(64, 32),bias=True,dropout=None)")
    'mlp(hidden_sizes=[64,32],bias=true,dropout=null)'
    >>> format_label("sim_ethernet(bandwidth_bytes_per_s=10000000000.0,ports=4)")
    'sim_ethernet(bandwidth=10 GB/s,ports=4)'
    """

    def format_match(match: re.Match) -> str:
        name, number = match.groups()
        if drop_unit(name) == name or number.count(".") > 1:  # there is no unit, or no number, as in "1.2.3"
            return match[0]
        return f"{drop_unit(name)}={format_value(name, float(number))}"

    label = _TUPLE_OF_NUMBERS.sub(lambda match: f"[{match[1].replace(' ', '').rstrip(',')}]", label)
    return _NUMERIC_SETTING.sub(format_match, spell_constants(label))


def spell_constants(settings: str) -> str:
    """Return a text with settings, in which Python's True, False and None are written as they are typed."""
    return _CONSTANT.sub(lambda match: _AS_ON_COMMAND_LINE[match[0]], settings)


def in_brackets(name: str, option: str) -> str:
    """Return the settings in brackets after the algorithm in the name of a run.

    >>> in_brackets("sim-ddp(compression=top_k(0.1),period=2)-numa2-w4-s0", "ddp")
    'compression=top_k(0.1),period=2'
    """
    after_bracket = name.partition(f"-{option}(")[2]
    depth = 1  # the number of open brackets
    for place, letter in enumerate(after_bracket):
        depth += {"(": 1, ")": -1}.get(letter, 0)
        if depth == 0:
            return after_bracket[:place]
    return ""


def split_settings(text: str) -> list[str]:
    """Return the settings between the brackets of a label one by one. A value may contain commas."""
    return re.split(r",(?=[\w./]+=)", text) if text else []  # split only at a comma that "name=" follows


def labelled(option: str, *settings: str) -> str:
    """Return an option with its settings in brackets, if there are any."""
    text = ",".join(filter(None, settings))
    return f"{option}({text})" if text else option


def shortened(label: str, labels: Iterable[str]) -> str:
    """Drop the settings that all labels of the same option share, if one of these labels is long.

    >>> labels = ["ddp(optimizer=adam,batch_size=8)", "ddp(optimizer=adam,batch_size=4)", "fsdp(checkpointing=True)"]
    >>> [shortened(label, labels) for label in labels]
    ['ddp(batch_size=8)', 'ddp(batch_size=4)', 'fsdp(checkpointing=True)']
    """
    return shorten_labels([label, *labels])[label]


def shorten_labels(labels: Iterable[str]) -> dict[str, str]:
    """Return the result of `shortened` for each of some labels."""
    labels_by_option: dict[str, list[str]] = {}
    for label in dict.fromkeys(labels):
        labels_by_option.setdefault(_parse_label(label)[0], []).append(label)
    short_labels = {}
    for variants in labels_by_option.values():
        shared = list_common_settings(variants) if max(map(len, variants)) > SHORT else []
        for label in variants:
            short_labels[label] = drop_settings(label, shared)
    return short_labels


def find_shared_settings(labels: Sequence[str]) -> list[str]:
    """Return the settings that several labels all have, if one of the labels is too long for a table.

    >>> labels = [f"pipeline(learning_rate=0.01,pipeline_schedule=gpipe,micro_batches={count})" for count in (1, 2)]
    >>> find_shared_settings(labels)
    ['learning_rate=0.01', 'pipeline_schedule=gpipe']
    """
    if len(set(labels)) < 2 or max(map(len, labels)) <= LONG:
        return []
    return list_common_settings(labels)


def drop_settings(label: str, dropped: Collection[str]) -> str:
    """Return a label without some of its settings."""
    if not dropped:
        return label
    option, settings = _parse_label(label)
    return labelled(option, *(setting for setting in settings if setting not in dropped))


def list_common_settings(labels: Sequence[str]) -> list[str]:
    """Return the settings that all labels have."""
    common = _parse_label(labels[0])[1]
    for label in labels[1:]:
        settings = _parse_label(label)[1]
        common = [setting for setting in common if setting in settings]
    return common


def _parse_label(label: str) -> tuple[str, list[str]]:
    option, _, rest = label.partition("(")  # "ddp(period=2,lr=1)" gives "ddp" and ["period=2", "lr=1"]
    return option, split_settings(rest[:-1])
