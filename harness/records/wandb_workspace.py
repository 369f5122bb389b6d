"""Lays out a workspace on Weights & Biases for a set of runs. Its first four panels are those of the HTML report.

The panels read the keys of `summary.json` and `history.jsonl` from the runs, so they follow W&B's filters.
"""

import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import cycle
from typing import Any

from harness.records.metrics import Summary
from harness.records.wandb_content import shorten_name
from harness.records.wandb_runs import contained

with contained("offline"), warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of pydantic
    from wandb_workspaces import expr
    from wandb_workspaces import workspaces as ws
    from wandb_workspaces.reports.v2 import BarPlot, LinePlot, ScatterPlot
    from wandb_workspaces.workspaces import Workspace

AT_TARGET = {"speedup": "speedup/time_to_target", "statistical efficiency": "stat/efficiency_ratio"}
AT_COMMON_VALUE = {
    "speedup": "speedup/time_to_common_value",
    "statistical efficiency": "stat/efficiency_at_common_value",
}
AXES = {
    "time/run_s": "run time in s, virtual s of simulated runs",
    "progress/epoch": "epochs",
    "progress/update": "updates",
}
BARS = {
    "share of time": ["perf/compute_frac", "perf/comm_frac", "perf/idle_frac", "perf/data_frac", "perf/other_frac"],
    "s to the target, virtual s of simulated runs": ["target/time_s"],
}
COLUMNS = ["run/status", *AT_TARGET.values(), *AT_COMMON_VALUE.values(), "target/common_value", "target/time_s"]
COLUMNS += ["stat/epochs_to_target", "perf/time_per_epoch_s", "speedup/throughput", "comm/bytes_total"]
LOSS = "train/loss"
COLOURS = ("#0072B2", "#E69F00", "#009E73", "#D55E00", "#CC79A7", "#442299", "#99992B", "#881144", "#00BBCC", "#664411")
SIMULATED_WHITE = 0.45  # the fraction of white in the colour of a simulated run


@dataclass(frozen=True)
class ShownRun:
    """A run of a workspace.

    Args:
        id: the run's id on W&B.
        series: a label that is equal for the runs of one colour, such as the algorithm.
    """

    id: str
    series: str
    pair_id: str
    is_simulated: bool
    summary: Summary


def build_workspace(runs: Sequence[ShownRun], name: str, project: str, entity: str) -> Workspace:
    """Return a workspace that shows these runs. If they are one pair of twins, the real run is W&B's baseline."""
    colours = dict(zip(dict.fromkeys(run.series for run in runs), cycle(COLOURS)))
    real = [run for run in runs if not run.is_simulated]
    is_one_pair = len(real) == 1 < len(runs) and len({run.pair_id for run in runs}) == 1
    return Workspace(
        entity=entity,
        project=project,
        name=shorten_name(name),
        sections=_sections(runs),
        settings=ws.WorkspaceSettings(max_runs=len(runs)),  # a panel otherwise draws ten
        runset_settings=ws.RunsetSettings(
            baseline_run=real[0].id if is_one_pair else None,
            filters=expr.And(expr.Metric("ID").isin([run.id for run in runs])),
            order=[expr.Ordering(expr.Config("pair_id")), expr.Ordering(expr.Metric("JobType"))],
            run_settings={run.id: ws.RunSettings(color=_shade(colours[run.series], run.is_simulated)) for run in runs},
            pinned_columns=[f"summary:{key}" for key in COLUMNS],
        ),
    )


def _sections(runs: Sequence[ShownRun]) -> list[ws.Section]:
    """Return the sections. A scatter plot has one key, so runs that missed the target need plots of their own."""
    have_reached = any(AT_TARGET["speedup"] in run.summary for run in runs)
    have_missed = any(AT_COMMON_VALUE["speedup"] in run.summary for run in runs)
    at_target = _over_workers(AT_TARGET, "at the target")
    at_common_value = _over_workers(AT_COMMON_VALUE, "at target/common_value")
    times = BarPlot(
        title="simulated against real time",
        title_x=AXES["time/run_s"],
        metrics=["time/run_s"],
        max_runs_to_show=len(runs),
        max_bars_to_show=len(runs),
    )
    first = at_common_value if have_missed and not have_reached else at_target
    sections = [_section("Results", [*first, _curves(runs, LOSS, "time/run_s", "loss over time"), times], is_open=True)]
    if have_missed and have_reached:
        sections.append(_section("Runs that missed the target", at_common_value, is_open=True))
    curves = [_curves(runs, LOSS, axis, f"loss over {AXES[axis]}") for axis in AXES if axis != "time/run_s"]
    evaluated = sorted({key for run in runs for key in run.summary if key.startswith("eval/")})
    curves += [_curves(runs, key, "time/run_s", f"{key} over time") for key in evaluated]
    bars = [BarPlot(title=title, metrics=[*keys], max_runs_to_show=len(runs)) for title, keys in BARS.items()]
    rate = ScatterPlot(title="throughput speedup over workers", x="run/num_workers", y="speedup/throughput")
    return [*sections, _section("More curves", curves, is_open=False), _section("Time", [*bars, rate], is_open=False)]


def _section(name: str, panels: list[Any], is_open: bool) -> ws.Section:
    layout = ws.SectionLayoutSettings(columns=2, rows=min(2, (len(panels) + 1) // 2))
    return ws.Section(name=name, panels=panels, is_open=is_open, layout_settings=layout)


def _over_workers(keys: Mapping[str, str], where: str) -> list[ScatterPlot]:
    return [
        ScatterPlot(title=f"{what} over workers, {where}", x="run/num_workers", y=key) for what, key in keys.items()
    ]


def _curves(runs: Sequence[ShownRun], key: str, axis: str, title: str) -> LinePlot:
    return LinePlot(
        title=title,
        x=axis,
        y=[key],
        title_x=AXES[axis],
        title_y=key,
        max_runs_to_show=len(runs),
        line_marks={f"{run.id}:{key}": "dashed" for run in runs if run.is_simulated},
    )


def _shade(colour: str, is_simulated: bool) -> str:
    white = SIMULATED_WHITE if is_simulated else 0
    return "#" + bytes(round(value + (255 - value) * white) for value in bytes.fromhex(colour[1:])).hex()
