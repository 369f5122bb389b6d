"""Lays out a workspace on Weights & Biases for a set of runs.

It opens with panels that W&B draws from the runs' configs, summaries and rows, so they follow W&B's filters and show
later runs. A panel for which no run has data is left out. The report's conclusion and figures follow. These come from a
run of their own, since W&B's scatter plots cannot draw a line for a group. If the report has chosen the target, it
comes first, since no run's summary has a speedup to that target.
"""

import re
import unicodedata
import warnings
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from harness.records import speedup_curves
from harness.records.colours import mix_colour, shade_variants
from harness.records.manifest import LABEL
from harness.records.metrics import Summary
from harness.records.tracking.wandb_content import shorten_name
from harness.records.tracking.wandb_runs import contained

with contained("offline"), warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of pydantic
    from wandb_workspaces import expr
    from wandb_workspaces import workspaces as ws
    from wandb_workspaces.reports.v2 import (
        BarPlot,
        Config,
        LinePlot,
        MarkdownPanel,
        MediaBrowser,
        ScatterPlot,
        SummaryMetric,
        WeavePanelSummaryTable,
    )
    from wandb_workspaces.workspaces import Workspace

AXES = {
    "time/run_s": "run time in s, virtual s of simulated runs",
    "progress/epoch": "epochs",
    "progress/update": "updates",
    speedup_curves.VALUE: "the value reached of the target's metric",
}
RESULTS = {  # the titles of the first panels, by their keys in a summary
    "speedup/time_to_target": "speedup to the target",
    "speedup/time_to_common_value": "speedup to the common value",
    "target/time_s": "s to the target, virtual s of simulated runs",
    "speedup/throughput": "speedup in throughput",
    "perf/samples_per_s": "samples per s, per virtual s of simulated runs",
    "perf/step_s": "s per step, virtual s of simulated runs",
    "stat/efficiency_ratio": "statistical efficiency",
    "stat/efficiency_at_common_value": "statistical efficiency at the common value",
    "stat/epochs_to_target": "epochs to the target",
}
STAND_INS = {  # each key is a result that is shown only if no run has the result that it maps to
    "target/time_s": "speedup/time_to_target",
    "perf/samples_per_s": "speedup/throughput",
    "perf/step_s": "perf/samples_per_s",  # a script may not count its samples
    "stat/epochs_to_target": "stat/efficiency_ratio",
}
AT_COMMON_VALUE = {  # each key is a result that is listed last if any run has the result that it maps to
    "speedup/time_to_common_value": "speedup/time_to_target",
    "stat/efficiency_at_common_value": "stat/efficiency_ratio",
}
RATIO_CURVES = {speedup_curves.SPEEDUP: "speedup so far", speedup_curves.EFFICIENCY: "statistical efficiency so far"}
BARS = {
    "share of time": ["perf/compute_frac", "perf/comm_frac", "perf/idle_frac", "perf/data_frac", "perf/other_frac"],
    "s to the target, virtual s of simulated runs": ["target/time_s"],
}
# The keys of the summaries that are pinned as columns in W&B's table of runs.
COLUMNS = ["run/status", "speedup/time_to_target", "stat/efficiency_ratio", "speedup/time_to_common_value"]
COLUMNS += ["stat/efficiency_at_common_value", "target/common_value", "target/time_s"]
COLUMNS += ["stat/epochs_to_target", "perf/time_per_epoch_s", "speedup/throughput", "target/sent_bytes"]
COLUMNS += ["comm/bytes_total"]
LOSS = "train/loss"
FOLDED = ("eval/", "ensemble/", "perf/", "async/", "stat/", "comm/", "mem/")  # these curves are in a folded section
BUILT_IN = (*FOLDED, speedup_curves.PREFIX, "progress/", "time/", "summary/", "_")  # other keys of rows are the user's
WORKERS = "hardware.num_workers"
WORKERS_IN_SUMMARY = "run/num_workers"  # a config may leave the number of workers to the hardware
JOB_TYPES = ["real", "simulated"]  # baselines and comparisons have other job types
LATER_RUNS = 100  # the number of later runs for which a panel has room
BASELINE_COLOUR = "#000000"
FIRST_FIGURES = 4  # the number of figures of each problem that are open at first
SIMULATED_WHITE = 0.45  # the fraction of white in the colour of a simulated run beside real ones


@dataclass(frozen=True)
class ShownRun:
    """A run of a workspace.

    Args:
        id: the run's id on W&B.
        series: the algorithm, with its settings in brackets if each variant is to have a shade of its own.
        row_keys: the keys that its rows have on W&B.
    """

    id: str
    series: str
    pair_id: str
    is_simulated: bool
    summary: Summary
    row_keys: Collection[str] = ()


@dataclass(frozen=True)
class ShownBaseline:
    """A sequential baseline that is a run on W&B, with this id."""

    id: str
    is_simulated: bool


@dataclass(frozen=True)
class ShownReport:
    """The run that has the figures and the table of the report.

    Args:
        id: that run's id on W&B.
        parts: for each problem, its name, its labelled sentences, and the keys of its figures in the report's order.
        swept: the dotted names of the numeric settings that vary among the compared runs.
        logarithmic: those of them that get a logarithmic axis.
        has_chosen_target: whether some runs had no target, and are ranked by one that the report has chosen.
    """

    id: str
    table_key: str
    parts: Sequence[tuple[str, Sequence[tuple[str, str]], Sequence[str]]]
    swept: Sequence[str] = ()
    logarithmic: Collection[str] = ()
    has_chosen_target: bool = False


def build_workspace(
    runs: Sequence[ShownRun],
    name: str,
    project: str,
    entity: str,
    report: ShownReport | None = None,
    baselines: Sequence[ShownBaseline] = (),
    groups: Sequence[str] = (),
    averages_seeds: bool = False,
) -> Workspace:
    """Return a workspace that shows these runs. If they are one pair of twins, the real run is W&B's baseline.

    Args:
        groups: the groups on W&B whose later runs are shown too.
        averages_seeds: whether a bar is the mean of the runs that have one `LABEL`. Otherwise each run has a bar.
    """
    real = [run for run in runs if not run.is_simulated]
    is_one_pair = len(real) == 1 and len(runs) > 1 and len({run.pair_id for run in runs}) == 1
    with_curves: list[ShownRun | ShownBaseline] = [*runs, *baselines]
    ids = [report.id] if report else []
    ids += [run.id for run in with_curves]
    summary_keys = {key for run in runs for key in run.summary}
    is_report_first = report is not None and report.has_chosen_target
    if is_report_first:  # each run has another common value, so these results would contradict the table
        summary_keys -= {*AT_COMMON_VALUE, "target/common_value"}
    panels = _Panels(
        summary_keys=summary_keys,
        row_keys={key for run in runs for key in run.row_keys},
        simulated_ids=[run.id for run in with_curves if run.is_simulated],
        limit=len(ids) + LATER_RUNS,
    )
    of_runs = _list_first_sections(panels, report, averages_seeds)
    of_report = _list_report_sections(report) if report else []
    sections = of_report + of_runs if is_report_first else of_runs + of_report
    sections += _list_folded_sections(panels)
    return Workspace(
        entity=entity,
        project=project,
        name=_replace_symbols(shorten_name(name)),
        sections=[section for section in sections if section.panels],
        settings=ws.WorkspaceSettings(max_runs=panels.limit),  # a panel otherwise draws ten
        runset_settings=ws.RunsetSettings(
            baseline_run=real[0].id if is_one_pair else None,
            filters=_write_filter(ids, groups),
            order=_order_runs(panels),
            run_settings=_colour_runs(runs, baselines),
            pinned_columns=[f"summary:{key}" for key in COLUMNS if key in panels.summary_keys],
        ),
    )


@dataclass(frozen=True)
class _Panels:
    """Makes the panels that W&B draws from the runs.

    Args:
        summary_keys, row_keys: the keys that at least one run has.
        simulated_ids: the runs whose curves are dashed.
        limit: the most runs of a panel.
    """

    summary_keys: Collection[str]
    row_keys: Collection[str]
    simulated_ids: Sequence[str]
    limit: int

    def list_results(self) -> dict[str, str]:
        """Return the titles of the results that the workspace opens with, by their keys."""
        shown = [key for key in RESULTS if key in self.summary_keys and STAND_INS.get(key) not in self.summary_keys]
        last = [key for key in shown if AT_COMMON_VALUE.get(key) in self.summary_keys]
        first = [key for key in shown if key not in last]
        return {key: RESULTS[key] for key in first + last}

    def make_bars(self, title: str, keys: Sequence[str], averages_seeds: bool = False) -> BarPlot:
        """Return bars of some keys of the summaries. W&B groups by only one key, so seeds are grouped by `LABEL`."""
        bars = BarPlot(title=title, metrics=list(keys), max_runs_to_show=self.limit)
        bars.max_bars_to_show = self.limit * len(keys)
        if averages_seeds:
            bars.title_x = f"mean and range of the runs that have one {LABEL} and this value"
            bars.groupby = Config(LABEL)
            bars.groupby_aggfunc = "mean"
            bars.groupby_rangefunc = "minmax"
        return bars

    def make_curves(self, key: str, axis: str, name: str) -> list[LinePlot]:
        """Return the panel of a key of the rows over another one, or no panel if the rows lack one of them."""
        if key not in self.row_keys or axis not in self.row_keys:
            return []
        plot = LinePlot(
            title=f"{name} over {AXES[axis].partition(' in s')[0]}",  # without the unit
            x=axis,
            y=[key],
            title_x=AXES[axis],
            title_y=key,
            max_runs_to_show=self.limit,
            line_marks={f"{run_id}:{key}": "dashed" for run_id in self.simulated_ids},
        )
        return [plot]


def _list_first_sections(panels: _Panels, report: ShownReport | None, averages_seeds: bool) -> list[ws.Section]:
    """Return the results by algorithm and over each swept setting, the main curves, and the user's curves."""
    results = panels.list_results()
    bars = [panels.make_bars(title, [key], averages_seeds) for key, title in results.items()]
    sections = [_make_section("By algorithm", bars, is_open=True, columns=3)]
    swept_settings = report.swept if report else ()
    for setting in swept_settings:
        is_log = report is not None and setting in report.logarithmic
        word = "workers" if setting == WORKERS else setting
        x = SummaryMetric(WORKERS_IN_SUMMARY) if setting == WORKERS else Config(setting)
        plots = [ScatterPlot(title=title, x=x, y=SummaryMetric(key), log_x=is_log) for key, title in results.items()]
        name = f"Over {word} (a point for each run, paler if simulated)"
        sections.append(_make_section(name, plots, is_open=True, columns=3))
    curves = []
    for key, name in RATIO_CURVES.items():
        curves += panels.make_curves(key, "progress/epoch", name)
    curves += panels.make_curves(LOSS, "time/run_s", "loss")
    curves += panels.make_curves(LOSS, "progress/epoch", "loss")
    axis = "progress/epoch" if "progress/epoch" in panels.row_keys else "progress/update"
    for key in sorted(panels.row_keys):
        if key != LOSS and not key.startswith(BUILT_IN):
            curves += panels.make_curves(key, axis, key)
    return [*sections, _make_section("Curves", curves, is_open=True)]


def _list_folded_sections(panels: _Panels) -> list[ws.Section]:
    curves = []
    for key, name in RATIO_CURVES.items():  # W&B's axes always rise, so here a loss is trained from right to left
        curves += panels.make_curves(key, speedup_curves.VALUE, name)
    curves += panels.make_curves(LOSS, "progress/update", "loss")
    for key in sorted(panels.row_keys):
        if key.startswith(FOLDED):
            curves += panels.make_curves(key, "time/run_s", key)
    bars = []
    for title, keys in BARS.items():
        present = [key for key in keys if key in panels.summary_keys and key not in panels.list_results()]
        if present:
            bars.append(panels.make_bars(title, present))
    return [_make_section("More curves", curves, is_open=False), _make_section("Time", bars, is_open=False)]


def _write_filter(ids: Sequence[str], groups: Sequence[str]) -> str:
    """Return the filter for the runs with these ids, and for all other jobs of these groups."""
    by_id = f"Metric('ID') in {_write_list(ids)}"
    if not groups:
        return by_id
    return f"Metric('Group') in {_write_list(groups)} and Metric('JobType') in {_write_list(JOB_TYPES)} or {by_id}"


def _write_list(names: Sequence[str]) -> str:
    r"""Return a list as Python text, in which all but letters and digits is escaped.

    wandb-workspaces turns every filter into text, and rewrites operators such as `=` even within its quotes.

    >>> print(_write_list(["lr=1", "b"]))
    ['lr\U0000003d1', 'b']
    """
    return "[" + ", ".join("'" + re.sub(r"[^a-zA-Z0-9]", _escape_character, name) + "'" for name in names) + "]"


def _escape_character(match: re.Match[str]) -> str:
    return f"\\U{ord(match[0]):08x}"


def _order_runs(panels: _Panels) -> list[expr.Ordering]:
    """Return the order of the runs and their bars: by algorithm and workers, and a real run before its twin."""
    # W&B keeps each entry of a config under "value". The panels' classes add that word, but those of `expr` do not.
    keys: list[expr.BaseMetric] = [expr.Config("option.value.algorithm")]
    if WORKERS_IN_SUMMARY in panels.summary_keys:
        keys.append(expr.Summary(WORKERS_IN_SUMMARY))
    keys += [expr.Config("pair_id.value"), expr.Metric("JobType")]
    return [expr.Ordering(key) for key in keys]


def _colour_runs(runs: Sequence[ShownRun], baselines: Sequence[ShownBaseline]) -> dict[str, ws.RunSettings]:
    shades = shade_variants([(run.series.partition("(")[0], run.series) for run in runs])
    coloured: list[tuple[ShownRun | ShownBaseline, str]] = [(run, shades[run.series]) for run in runs]
    coloured += [(baseline, BASELINE_COLOUR) for baseline in baselines]
    white = 0 if all(run.is_simulated for run in runs) else SIMULATED_WHITE
    settings = {}
    for run, colour in coloured:
        settings[run.id] = ws.RunSettings(color=mix_colour(colour, white if run.is_simulated else 0))
    return settings


def _replace_symbols(name: str) -> str:
    """Replace symbols (Unicode's category S) and surrogates (Cs), which wandb-workspaces refuses as emojis.

    >>> _replace_symbols("lr=0.1: a~b")
    'lr-0.1: a-b'
    """
    return "".join("-" if unicodedata.category(character).startswith(("S", "Cs")) else character for character in name)


def _list_report_sections(report: ShownReport) -> list[ws.Section]:
    """Return the conclusion and the first figures of each problem, the table, and the other figures, folded."""
    sections = []
    further = []
    for problem, headlines, keys in report.parts:
        paragraphs = [f"**{_escape_markdown(label)}:** {_escape_markdown(sentence)}" for label, sentence in headlines]
        text = "\n\n".join(paragraphs)
        figures = [MediaBrowser(title=key.rpartition("/")[2], media_keys=[key], num_columns=1) for key in keys]
        conclusion = [MarkdownPanel(markdown=text)] if text else []
        sections.append(_make_section(f"Conclusion: {problem}", conclusion, is_open=True))
        sections.append(_make_section(f"Results: {problem}", figures[:FIRST_FIGURES], is_open=True))
        further.append(_make_section(f"More figures: {problem}", figures[FIRST_FIGURES:], is_open=False))
    table = _make_section("Table", [WeavePanelSummaryTable(table_name=report.table_key)], is_open=True)
    return [*sections, table, *further]


def _escape_markdown(text: str) -> str:
    """Return text that Markdown shows as it is. It keeps a line break only after two spaces."""
    return re.sub(r"([\\`*_~$<\[\]])", r"\\\1", text).replace("\n", "  \n")


def _make_section(name: str, panels: list[Any], is_open: bool, columns: int = 2) -> ws.Section:
    layout = ws.SectionLayoutSettings(columns=min(columns, len(panels)) or 1, rows=2 if len(panels) > columns else 1)
    return ws.Section(name=name, panels=panels, is_open=is_open, layout_settings=layout)
