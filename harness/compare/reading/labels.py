"""The settings of runs, and labels that show where runs differ."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from harness.compare.reading.settings import UNSET

SHORT = 24  # the most characters of a label that a figure shows in full
LONG = 48  # the same for a table


def differing(found: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return for each run the settings in which the runs differ, as text; "" if they do not.

    >>> differing([{"budget.epochs": 5, "algorithm.period": 2}, {"budget.epochs": 9, "algorithm.period": 2}])
    ['epochs=5', 'epochs=9']
    """
    first: dict[str, Any] = {}
    for each in found:
        first = {**each, **first}
    names = [name for name in first if any(each.get(name, first[name]) != first[name] for each in found)]
    shown = ([name for name in names if each.get(name, UNSET) != UNSET] for each in found)
    return [",".join(f"{_short(name)}={each[name]}" for name in own) for each, own in zip(found, shown, strict=True)]


def _short(name: str) -> str:
    return name if name == "loader.num_workers" else name.rpartition(".")[2]


def in_brackets(name: str, option: str) -> str:
    """Return the settings in brackets after the algorithm in the name of a run.

    >>> in_brackets("sim-ddp(compression=top_k(0.1),period=2)-numa2-w4-s0", "ddp")
    'compression=top_k(0.1),period=2'
    """
    _, found, rest = name.partition(f"-{option}(")
    depth = 1
    for place, letter in enumerate(rest if found else ""):
        depth += (letter == "(") - (letter == ")")
        if depth == 0:
            return rest[:place]
    return ""


def labelled(option: str, *settings: str) -> str:
    """Return an option with its settings in brackets, if there are any."""
    found = ",".join(each for each in settings if each)
    return f"{option}({found})" if found else option


def shortened(label: str, labels: Iterable[str]) -> str:
    """Drop the settings that all labels of the same option share, if one of these labels is long.

    >>> labels = ["ddp(optimizer=adam,batch_size=8)", "ddp(optimizer=adam,batch_size=4)", "fsdp(checkpointing=True)"]
    >>> [shortened(label, labels) for label in labels]
    ['ddp(batch_size=8)', 'ddp(batch_size=4)', 'fsdp(checkpointing=True)']
    """
    return shorten_labels([label, *labels])[label]


def shorten_labels(labels: Iterable[str]) -> dict[str, str]:
    """Return the result of `shortened` for each of some labels."""
    options: dict[str, dict[str, list[str]]] = {}
    for label in labels:
        option, own = _parsed(label)
        options.setdefault(option, {})[label] = own
    found: dict[str, str] = {}
    for option, kin in options.items():
        shared = set.intersection(*map(set, kin.values())) if any(len(label) > SHORT for label in kin) else set()
        found |= {label: labelled(option, *(each for each in own if each not in shared)) for label, own in kin.items()}
    return found


def find_shared_settings(labels: Sequence[str]) -> list[str]:
    """Return the settings that several labels all have, if one of the labels is too long for a table.

    >>> labels = [f"pipeline(learning_rate=0.01,pipeline_schedule=gpipe,micro_batches={count})" for count in (1, 2)]
    >>> find_shared_settings(labels)
    ['learning_rate=0.01', 'pipeline_schedule=gpipe']
    """
    if len(set(labels)) < 2 or max(map(len, labels)) <= LONG:
        return []
    first, *others = (_parsed(label)[1] for label in labels)
    return [setting for setting in first if all(setting in each for each in others)]


def drop_settings(label: str, dropped: Sequence[str]) -> str:
    """Return a label without some of its settings."""
    option, own = _parsed(label)
    return labelled(option, *(setting for setting in own if setting not in dropped)) if dropped else label


def _parsed(label: str) -> tuple[str, list[str]]:
    option, _, rest = label.partition("(")
    return option, re.split(r",(?=[\w./]+=)", rest[:-1]) if rest else []
