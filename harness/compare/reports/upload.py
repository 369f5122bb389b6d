"""Uploads a comparison as a run of its own to Weights & Biases, with the report's conclusion, figures and table."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from harness.compare.plots.catalogue import drawn
from harness.compare.plots.varied import SPAN
from harness.compare.ranking.rows import RankingTable, tables
from harness.compare.ranking.sweeps import Sweep, find_sweeps
from harness.compare.reading.frames import tabulate_runs
from harness.compare.reading.run import ComparedRun
from harness.compare.reports.frames import list_ranked_runs, list_rows
from harness.compare.reports.records import Record, records
from harness.compare.text.answer import list_details, summarize
from harness.compare.text.hardware import describe_machines
from harness.compare.text.table import title
from harness.records.tracking import WandB
from harness.records.tracking.wandb_comparison import ComparisonRun
from harness.records.tracking.wandb_content import shorten_name
from harness.records.tracking.wandb_runs import publish_comparison
from harness.settings.from_environment import with_tracking

COLUMNS = re.compile(  # matches the columns that also go into the W&B run's summary, such as "time_error_low"
    r"\w*(_time_s|_speedup|statistical_efficiency|_error|_spread|_verdict|_undecided|_is_rough|_per_s)(_low|_high)?"
)
TABLE = "table"  # the key of the report's table on W&B
RUNS = "runs"  # the key of the table of runs
MAX_KEY = 100  # the most characters of a part of a key, which W&B also uses as the name of a file


class ProblemReport(NamedTuple):
    """One problem's part of the report.

    Args:
        headlines: the labels and sentences with which the report opens, the conclusion first.
        figure_keys: the keys of its figures on W&B, the most important first.
        swept: the dotted names of the numeric settings over which it has figures.
        logarithmic: the settings in `swept` whose values need a logarithmic axis.
        has_chosen_target: whether its runs had no target, and are ranked by one that the table has chosen.
    """

    problem: str
    headlines: Sequence[tuple[str, str]]
    figure_keys: Sequence[str]
    swept: Sequence[str] = ()
    logarithmic: Sequence[str] = ()
    has_chosen_target: bool = False


def upload(runs: Sequence[ComparedRun]) -> str:
    """Upload a comparison to the first run's W&B project, and return one line on how to view it.

    Raises:
        UserError: if W&B refuses the upload.
    """
    settings = WandB.of_run(with_tracking(runs[0].manifest["config"])).direct_upload()
    comparison, _ = describe_comparison(runs)
    return publish_comparison(settings, comparison)


def describe_comparison(runs: Sequence[ComparedRun]) -> tuple[ComparisonRun, list[ProblemReport]]:
    """Return the W&B run that shows what the report of these runs shows, and the report's parts."""
    figures: dict[str, Any] = {}
    parts: list[ProblemReport] = []
    conclusions = []
    ranked = tables(runs)
    for table in ranked:
        num_same_key = sum(as_key(part.problem) == as_key(table.problem) for part in parts)
        section = f"figures/{_make_short_key(table.problem)}"
        if num_same_key:  # earlier problems have the same key, so number this one
            section += f"_{num_same_key + 1}"
        drawn_by_key = {f"{section}/{_make_short_key(plot.name)}": figure for plot, figure in drawn(table)}
        figures |= drawn_by_key
        sweeps = [sweep for sweep in find_sweeps(table) if len(sweep.values) > 1]
        swept = [sweep.setting for sweep in sweeps]
        logarithmic = [sweep.setting for sweep in sweeps if _is_logarithmic(sweep)]
        sentences = [*summarize(table), *describe_machines(table), *list_details(table)]
        if table.first_run.target_reason:  # W&B does not show the table's title
            sentences.insert(1, ("ranked by", title(table)))
        label, conclusion = sentences[0]
        if label != "hardware":  # a table of primitives has no conclusion
            conclusions.append(f"{table.problem}: {conclusion}")
        has_chosen_target = any(run.has_chosen_target for run in table.runs)
        parts.append(ProblemReport(table.problem, sentences, list(drawn_by_key), swept, logarithmic, has_chosen_target))
    rows = records(runs)
    groups = {run.manifest.get("group") for run in runs}  # the jobs of one sweep share a group
    summary: dict[str, Any] = {}
    for record in rows:
        summary.update(_flatten_record(record))
    comparison = ComparisonRun(
        name=f"comparison of {len(runs)} runs",
        config={"runs": [run.id for run in runs], "pair_ids": sorted({run.pair_id for run in runs})},
        summary=summary,
        figures=figures,
        tables={TABLE: rows, RUNS: _list_runs(ranked)},
        notes="\n".join(conclusions) or None,
        group=groups.pop() if len(groups) == 1 else None,
    )
    return comparison, parts


def _is_logarithmic(sweep: Sweep) -> bool:
    """Return whether a swept setting is positive, and is a rate or a bandwidth or has values that are far apart."""
    smallest, largest = sweep.values[0], sweep.values[-1]
    return smallest > 0 and (sweep.setting.endswith(("learning_rate", "_per_s")) or largest >= SPAN * smallest)


def _list_runs(ranked: Sequence[RankingTable]) -> list[Record]:
    """Return the table of runs with its settings and numbers. Folders and commands stay on this machine."""
    frame = tabulate_runs(list_ranked_runs(ranked))
    settings = list(frame.columns[: frame.columns.get_loc("folder")])  # the settings come before that column
    numbers = [name for name in frame.select_dtypes("number").columns if name not in settings]
    return list_rows(frame[[*settings, *numbers]])


def _make_short_key(text: str) -> str:
    return as_key(shorten_name(text, MAX_KEY))


def _flatten_record(record: Record) -> Mapping[str, Any]:
    """Return a row's `COLUMNS` as summary entries, with keys such as "digits_mlp/ddp_w2_cpu_sim_cpu/time_error_low"."""
    hardware = [record[f"{kind}_hardware"] for kind in ("real", "simulated") if f"{kind}_hardware" in record]
    row = as_key(f"{record['algorithm']} w{record['num_workers']} {' '.join(hardware)}")
    prefix = f"{as_key(record['problem'])}/{row}"
    return {f"{prefix}/{key}": value for key, value in record.items() if COLUMNS.fullmatch(key)}


def as_key(text: str) -> str:
    """Sanitise text for use in a key. W&B's charts do not find keys with spaces or other special characters.

    >>> as_key("hogwild(locking=atomic) w2")
    'hogwild_locking_atomic_w2'
    """
    return re.sub(r"\W+", "_", text).strip("_")
