"""Chooses the tier of each case from the measurements in build/measured/, and writes cases.tsv.

`make test` gets the quick cases, and then those that run the most further blocks of code in a second, until its budget
is spent. CI gets a case of every function, and every block that any case runs. The rest of its budget goes to the
cases that run the most blocks which are new to their own function.
"""

import heapq
import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from tiers.selecting import TABLE, group_by_function

ROOT = Path(__file__).parents[2]
QUICK_S = 0.25
# Processor time on a Xeon (2.0 GHz), without the start of pytest. `make tiers` on a faster machine needs less.
TEST_BUDGET_S = 350
CI_BUDGET_S = 2600  # of both tiers together
WHOLE = ("tests/combinations/",)  # every draw checks other rules on the same code


@dataclass(frozen=True, eq=False)
class Case:
    name: str
    cpu_s: float
    is_for_ci: bool
    blocks: frozenset[int]


def read_cases(folder: Path) -> list[Case]:
    rows = (json.loads(line) for path in folder.glob("*.jsonl") for line in path.read_text().splitlines())
    cases = (Case(row["case"], row["cpu_s"], row["is_for_ci"], frozenset(row["blocks"])) for row in rows)
    return sorted(cases, key=lambda case: case.name)


def choose_tiers(cases: list[Case], test_budget_s: float, ci_budget_s: float) -> dict[str, str]:
    """Return the tier of each case. CI exceeds its budget rather than lose a function or a block."""
    tiers = {case.name: "all" for case in cases}
    quick = [case for case in cases if case.cpu_s < QUICK_S]
    test = [case for case in quick if not case.is_for_ci]
    test = extend(test, (case for case in cases if not case.is_for_ci), _get_blocks, test_budget_s)

    kept = {case.name for case in (*test, *quick)} | {case.name for case in cases if case.name.startswith(WHOLE)}
    by_name = {case.name: case for case in cases}
    for names in group_by_function(by_name).values():
        if kept.isdisjoint(names):
            kept.add(min(names, key=lambda name: by_name[name].cpu_s))
    ci = extend([by_name[name] for name in kept], cases, _get_blocks, float("inf"))
    ci = extend(ci, cases, _pair_blocks_with_function, ci_budget_s)
    return tiers | {case.name: "ci" for case in ci} | {case.name: "test" for case in test}


def extend(chosen: list[Case], others: Iterable[Case], covers: Callable, budget_s: float) -> list[Case]:
    """Return the chosen cases and, within the budget, the others that cover the most that is new in a second."""
    chosen = list(chosen)
    covered = set().union(*map(covers, chosen))
    left_s = budget_s - sum(case.cpu_s for case in chosen)
    queue = sorted((-float("inf"), case.name, case) for case in others if case.cpu_s >= QUICK_S)
    while queue:
        _, name, case = heapq.heappop(queue)
        gain = len(covers(case) - covered) / case.cpu_s
        if not gain or case.cpu_s > left_s:
            continue
        if queue and gain < -queue[0][0]:  # gains only fall, so the others' earlier ones are upper bounds
            heapq.heappush(queue, (-gain, name, case))
            continue
        chosen.append(case)
        covered |= covers(case)
        left_s -= case.cpu_s
    return chosen


def _get_blocks(case: Case) -> frozenset[int]:
    return case.blocks


def _pair_blocks_with_function(case: Case) -> set[int]:
    function = case.name.partition("[")[0]
    return {hash((function, block)) for block in case.blocks}


def write_table(cases: list[Case], tiers: dict[str, str], path: Path) -> None:
    rows = [f"{tiers[case.name]}\t{case.cpu_s:.1f}\t{case.name}" for case in cases if case.cpu_s >= QUICK_S]
    path.write_text("\n".join(["# tier, processor seconds, case. Written by `make tiers`.", *rows, ""]))


def print_totals(cases: list[Case], tiers: dict[str, str]) -> None:
    blocks = set().union(*(case.blocks for case in cases))
    for names in (["test"], ["test", "ci"], ["test", "ci", "all"]):
        kept = [case for case in cases if tiers[case.name] in names]
        share = len(set().union(*(case.blocks for case in kept))) / len(blocks)
        cpu_s = sum(case.cpu_s for case in kept)
        print(f"{' and '.join(names)}: {len(kept)} cases, {cpu_s:.0f} s, {share:.1%} of {len(blocks)} blocks")


if __name__ == "__main__":
    measured = read_cases(ROOT / "build/measured")
    tiers = choose_tiers(measured, TEST_BUDGET_S, CI_BUDGET_S)
    write_table(measured, tiers, ROOT / TABLE)
    print_totals(measured, tiers)
