"""Reads the fix out of a refusal, as a user would."""

import re

from tests.combinations.drawing import Draw, list_drawn
from tests.combinations.options import Settings

KEY = r"(?:algorithm|hardware|problem|data|budget|target|checkpoint|faults|weights|evaluate_on)(?:[./@]\w+)*"
OVERRIDE = re.compile(rf"(?<![\w./])({KEY})=([\w.|\[\]-]*[\w\]])")
NAMED_VALUE = re.compile(rf"({KEY}) must be ([\w.]+)(?:,| with| or| for| where| unless)")
FEWER_WORKERS = re.compile(r"fewer (workers \()?hardware\.num_workers")
LISTED = re.compile(rf"({KEY}) must .*: use ((?:\w+, )+\w+ or \w+)$")
LIMIT = re.compile(rf"({KEY}) must be less than \D*(\d+)")
BOUND = re.compile(rf"({KEY}) must be (?:<=|>=|at most|at least)\D*(\d+)")


def find_fix(sentence: str, draw: Draw) -> Settings:
    """Return the changes that a refusal asks for. The dice choose among several fixes; None deletes a setting."""
    if sentence.startswith("faults.availability cannot be set") and sentence.endswith("leave out one of them"):
        return {"faults/availability": None}
    advice = sentence.rpartition(": ")[2] if ": " in sentence else ""
    fixes = [found for each in re.split(r"\bor\b", advice) if (found := OVERRIDE.findall(each))]
    if fixes:
        fix = draw.dice.pick("fix", fixes)
        return {key: _choose_value(key, values.split("|"), draw) for key, values in fix}
    if FEWER_WORKERS.search(sentence):
        return {"hardware.num_workers": draw.settings["hardware.num_workers"] // 2}
    if listed := LISTED.match(sentence):
        return {listed[1]: _choose_value(listed[1], re.split(", | or ", listed[2]), draw)}
    if limit := LIMIT.match(sentence):
        return {limit[1]: int(limit[2]) - 1}
    if named := NAMED_VALUE.match(sentence) or BOUND.match(sentence):
        return {named[1]: _parse(named[2])}
    typed = [key for key in re.findall(KEY, sentence) if "." in key and key in draw.settings]
    assert typed, f"the refusal names neither a fix nor a setting that was typed: {sentence}"
    return {typed[0]: None}


def _choose_value(key: str, values: list[str], draw: Draw) -> int | str:
    drawn = [each for each in values if each in list_drawn(key)]
    return _parse(draw.dice.pick(f"fix {key}", drawn or values))


def _parse(value: str) -> int | str:
    return int(value) if value.isdecimal() else value
