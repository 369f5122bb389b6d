"""Runs random combinations of the options in conf/ (drawing.py), and checks every rule on each (rules.py).

    python -m pytest tests/combinations                          # the draws that CI runs
    COMBINATIONS=7:400 python -m pytest tests/combinations       # 400 draws of seed 7
    COMBINATIONS=7:400 python -m pytest tests/combinations -k 7-17]   # one of them

A failure shows the commands that repeat it in a shell.
"""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.combinations.drawing import draw_run, list_options
from tests.combinations.rules import RULES
from tests.combinations.running import Case

SEED, COUNT = map(int, os.environ.get("COMBINATIONS", f"0:{len(list_options('algorithm'))}").split(":"))
QUICK = range(0, COUNT, 1 if "COMBINATIONS" in os.environ else 3)  # a draw takes about 10 s


@pytest.mark.slow(except_for=[f"{SEED}-{number}" for number in QUICK], all_cases=True)
@pytest.mark.parametrize(("seed", "number"), [(SEED, number) for number in range(COUNT)])
def test_draw(seed: int, number: int, tmp_path: Path, record_property: Callable[[str, str], None]) -> None:
    case = Case(draw_run(seed, number), tmp_path)
    try:
        for rule in RULES:
            rule(case)
    except Exception as error:
        again = f"COMBINATIONS={seed}:{number + 1} python -m pytest '{__file__}::test_draw[{seed}-{number}]'"
        error.add_note("\n".join(["", f"To repeat this draw: {again}", "It has run:", *case.script]))
        raise
    finally:
        record_property("draw", "refused at first" if case.refusals else "ran as drawn")
