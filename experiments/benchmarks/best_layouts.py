"""Measures how much slower than the best layout of a published sweep the one is that the simulator ranks first.

    python -m experiments.benchmarks.best_layouts TABLE.tsv [--set COLUMN=VALUE ...] [--sweep NAME ...] [--within 0.3]
    python -m experiments.benchmarks.best_layouts TABLE.tsv --plan [--most-gpus 64]

A sweep is the rows of a table of published steps (see published_steps.py) with one model, cluster and global
batch. The first command orders its measured layouts as `twinclock plan` orders those that are predicted to fit.
The second runs the planner's search, and looks its first choice up in the sweep, where it may have crashed or be
missing. Both print one JSON line. The aim is a loss of at most 0.1 in each sweep.

The figures below are of nanotron's sweeps in The Ultra-Scale Playbook. They are no
independent test, since the planner's rules for ties and for measured rates were chosen with them in view. From 128 GPUs
on, the best pipeline was slower than the best other layout in five of six sweeps, so nanotron's pipelines come last
among ties.

Up to 64 GPUs, the search had ties of 10% and `algorithm.all_reduce_gradients=false`. On 256 GPUs it had `--set
llama=ordinary measured.collectives=FILE`, with the output of `playbook_collectives`. Its choice for `8.9B_256` is a
pipeline that was not measured, so the sweep's best pipeline stands in for it.

In seven sweeps on up to 64 H100s, the planner's choice is 0 to 3% slower than the best. In two on 256, it is the best.
With the same settings, it is wrong in both sweeps that had no part in the rules, on 128 and 512 GPUs: one choice
crashed, and a layout close to the other took 42x the best time.
"""

import argparse
import json
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

from rich.console import Console

from experiments.benchmarks.published_runs import Unsupported, global_batch, settings_of
from experiments.benchmarks.published_steps import compared
from experiments.benchmarks.tables import Row, read_table
from harness.commands.plan.preference import Standing, preferred
from harness.commands.plan.question import asked, key_of
from harness.commands.plan.search import search
from harness.errors import UserError
from harness.terminal.progress import Progress

_SWEEP = ("gpu", "gpus", "layers", "width", "seq", "global_batch")  # equal within a sweep, if a table does not name it
# The columns of a layout. The first three are the numbers of data, tensor and pipeline parallel workers.
_LAYOUT = ("dp", "tp", "pp", "micro_batch", "recompute", "sequence_parallel", "kernel", "zero")
_PLANNED = {"mesh.tensor", "mesh.pipeline", "batch_size", "micro_batches", "checkpointing", "sequence_parallel"}
_PLANNED |= {"distributed_optimizer", "pipeline_schedule", "pipeline_schedule.stages"}  # keys that the planner chooses


def sweeps(rows: list[Row]) -> dict[str, list[Row]]:
    """Return the rows with a measured step by their sweep, without sweeps of a single row."""
    rows_by_sweep = defaultdict(list)
    for row in rows:
        if "step_s" in row and row.get("status", "ok") == "ok":
            rows_by_sweep[_name_sweep(row)].append(row)
    return {name: sweep_rows for name, sweep_rows in rows_by_sweep.items() if len(sweep_rows) > 1}


def ranked_first(rows: list[Row], settings: list[str]) -> dict[str, Any]:
    """Return the layout that is ranked first, and how much slower it ran than the best of those with a prediction."""
    predicted = []
    for row in rows:
        try:
            predicted.append((compared(row, settings), row))
        except Unsupported, UserError:
            continue
        print(_describe_layout(row), row["step_s"], predicted[-1][0], file=sys.stderr)
    fitting = [(prediction, row) for prediction, row in predicted if prediction.fits]
    if not fitting:
        return {"layouts": len(predicted), "loss": None}
    standings = [Standing(prediction.step_s, prediction.free_frac) for prediction, _ in fitting]
    fastest, _ = min(fitting, key=lambda pair: pair[0].step_s)
    first_index = next(preferred(standings, fastest.error_frac))  # layouts this close to the fastest count as ties
    _, first = fitting[first_index]
    best = min((row for _, row in predicted), key=_read_step_s)
    loss = round(_read_step_s(first) / _read_step_s(best) - 1, 4)  # by the measured times; 0.1 is 10% slower
    return {"layouts": len(predicted), "loss": loss, "first": _describe_layout(first), "best": _describe_layout(best)}


def planned_first(rows: list[Row], settings: list[str], top: int) -> dict[str, Any]:
    """Return the planner's first choice, its status in the sweep, and how much slower it ran than the best row."""
    best = min((row for row in rows if "step_s" in row), key=_read_step_s)
    # Ask the planner with the settings of the best row, without those of the algorithm that it is to choose.
    fixed = [setting for setting in settings_of(best) if key_of(setting)[len("algorithm.") :] not in _PLANNED]
    question = asked([*fixed, *settings], global_batch(best), micro_batch=None, config_dir=None)
    fitting = search(question, top, everything=False, progress=Progress(Console(stderr=True))).fitting
    if not fitting:
        return {"status": "nothing fits", "loss": None, "best": _describe_layout(best)}
    layout = fitting[0].layout
    first = {"dp": layout.data, "tp": layout.tensor, "pp": layout.pipeline, "micro_batch": layout.micro_batch}
    if "zero" in best:  # this table has a column for ZeRO, which is 1 for a layout that shards
        first["zero"] = int(layout.sharding != "none")
    matching = rows  # look the choice up among the rows, in which a missing column counts as 1
    for column, size in first.items():
        matching = [row for row in matching if row.get(column, "1") == str(size)]
    row = matching[0] if matching else {}
    loss = round(_read_step_s(row) / _read_step_s(best) - 1, 4) if "step_s" in row else None
    status = row.get("status", "ok") if row else "not measured"
    return {"status": status, "loss": loss, "first": _describe_layout(first), "best": _describe_layout(best)}


def _name_sweep(row: Row) -> str:
    return row.get("sweep") or "_".join(row[key] for key in _SWEEP if key in row)


def _read_step_s(row: Row) -> float:
    return float(row["step_s"])


def _describe_layout(row: dict[str, Any]) -> str:
    return " ".join(f"{key}={row[key]}" for key in _LAYOUT if key in row)


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("table", type=Path)
    parser.add_argument("settings", nargs="*")
    parser.add_argument("--set", action="append", default=[], metavar="COLUMN=VALUE", help="fills an empty column")
    parser.add_argument("--sweep", action="append", help="only this sweep")
    within_help = "to save time, only layouts at most this much slower than the best"
    parser.add_argument("--within", type=float, help=within_help)
    parser.add_argument("--plan", action="store_true", help="search all layouts, not only the measured ones")
    parser.add_argument("--top", type=int, default=5, help="that of `twinclock plan`")
    parser.add_argument("--most-gpus", type=int, default=sys.maxsize, help="only sweeps on at most this many GPUs")
    options = parser.parse_intermixed_args()
    results = {}
    assignments = [assignment.partition("=") for assignment in options.set]
    filled = {column: value for column, _, value in assignments}
    table = [filled | row for row in read_table(options.table)]
    for name, rows in sweeps(table).items():
        if (options.sweep and name not in options.sweep) or int(rows[0]["gpus"]) > options.most_gpus:
            continue
        if options.plan:
            all_rows = [row for row in table if _name_sweep(row) == name]  # also those that crashed
            results[name] = planned_first(all_rows, options.settings, options.top)
        else:
            most_s = float("inf") if options.within is None else (1 + options.within) * min(map(_read_step_s, rows))
            results[name] = ranked_first([row for row in rows if _read_step_s(row) <= most_s], options.settings)
        print(name, results[name], file=sys.stderr)
    print(json.dumps({"benchmark": "best_layouts", "within": options.within, **results}))


if __name__ == "__main__":
    main()
