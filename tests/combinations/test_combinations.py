"""Runs random combinations of the options in conf/ (drawing.py), and checks every rule on each (rules.py).

    python -m pytest tests/combinations                          # the draws that CI runs
    COMBINATIONS=7:400 python -m pytest tests/combinations       # 400 draws of seed 7
    COMBINATIONS=7:400 python -m pytest tests/combinations -k 7-17]   # one of them

A failure shows the commands that repeat it in a shell.
"""

import os
from collections.abc import Callable, Collection
from pathlib import Path

import pytest

from tests.combinations.drawing import DEATH, Draw, draw_run
from tests.combinations.options import format_overrides, is_simulated, list_options
from tests.combinations.rules import RULES
from tests.combinations.running import Case

NUM_ALGORITHMS = len(list_options("algorithm"))
SEED, COUNT = map(int, os.environ.get("COMBINATIONS", f"0:{NUM_ALGORITHMS}").split(":"))
RARE = (  # A draw for each algorithm would miss some of these, so CI takes the first draw that has each.
    "algorithm/combining=median",
    "algorithm/combining=trimmed_mean",
    "algorithm/mixing=networkx",
    "algorithm/mixing=edge_file",
    "faults/availability=periodic",
    "faults/availability=trace",
    f"trouble={DEATH}",
    "problem.user=owner data=by_user algorithm=gossip",
    "problem.user=2 data=by_user",
    "algorithm/partition=by_user",
    "data.weights=size algorithm=zero1",  # many algorithms refuse it
    "algorithm=pipeline problem=custom",  # this model has nested `nn.Sequential`s
)
MOST_DRAWS = 1000


def has_settings(draw: Draw, words: str) -> bool:
    """Return whether a draw has these settings, on several simulated workers."""
    overrides = format_overrides(draw.settings | {"trouble": draw.trouble})
    has_workers = is_simulated(draw.settings["hardware"]) and draw.settings["hardware.num_workers"] > 1
    return has_workers and set(words.split()) <= set(overrides)


def find_rare_draws() -> dict[str, int]:
    """Return the number of the first draw that has each entry of `RARE`."""
    numbers: dict[str, int] = {}
    for number in range(MOST_DRAWS):
        draw = draw_run(SEED, number)
        for words in RARE:
            if has_settings(draw, words):
                numbers.setdefault(words, number)
        if len(numbers) == len(RARE):
            return numbers
    raise AssertionError(f"no draw has {set(RARE) - numbers.keys()}")


def list_numbers(rare: Collection[int]) -> list[int]:
    """Return the numbers of these rare draws, and those of the first draws of all other algorithms."""
    taken = {number % NUM_ALGORITHMS for number in rare}
    return sorted({*rare, *(number for number in range(COUNT) if number not in taken)})


RARE_DRAWS = {} if "COMBINATIONS" in os.environ else find_rare_draws()
NUMBERS = list_numbers(RARE_DRAWS.values())


def make_case(number: int) -> object:
    """Return the parameters of a draw. CI leaves the ordinary draws to `make test-slow`."""
    is_slow = bool(RARE_DRAWS) and number not in RARE_DRAWS.values()
    return pytest.param(SEED, number, marks=[pytest.mark.slow(all_cases=True)] if is_slow else [])


@pytest.mark.parametrize(("seed", "number"), list(map(make_case, NUMBERS)))
def test_draw(seed: int, number: int, tmp_path: Path, record_property: Callable[[str, str], None]) -> None:
    case = Case(draw_run(seed, number), tmp_path)
    try:
        for rule in RULES:
            rule(case)
        for words, first in RARE_DRAWS.items():
            assert first != number or has_settings(case.draw, words), f"a fix has removed {words}: narrow it in RARE"
    except Exception as error:
        again = f"COMBINATIONS={seed}:{number + 1} python -m pytest '{__file__}::test_draw[{seed}-{number}]'"
        error.add_note("\n".join(["", f"To repeat this draw: {again}", "It has run:", *case.script]))
        raise
    finally:
        record_property("draw", "refused at first" if case.refusals else "ran as drawn")
