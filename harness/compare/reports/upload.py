"""Uploads a comparison as a run of its own to Weights & Biases, with figures as panels and results as columns."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from harness.compare.plots.catalogue import drawn
from harness.compare.ranking import tables
from harness.compare.records import Record, records
from harness.compare.runs import Run
from harness.records.tracking import WandB
from harness.records.wandb_runs import upload_comparison
from harness.settings.from_environment import with_tracking

COLUMNS = re.compile(
    r"\w*(_time_s|_speedup|statistical_efficiency|_error|_spread|_verdict|_undecided|_is_rough|_per_s)(_low|_high)?"
)


def upload(runs: Sequence[Run]) -> str:
    """Upload a comparison to the first run's W&B project, and return one line on how to view it.

    Raises:
        UserError: if W&B refuses the upload.
    """
    figures = {
        f"{as_key(table.problem)}/{plot.name}": figure for table in tables(runs) for plot, figure in drawn(table)
    }
    summary = {key: value for record in records(runs) for key, value in _columns(record).items()}
    config = {"runs": [run.id for run in runs], "pair_ids": sorted({run.pair_id for run in runs})}
    settings = WandB.of_run(with_tracking(runs[0].manifest["config"]))
    return upload_comparison(settings, f"comparison of {len(runs)} runs", config, summary, figures)


def _columns(record: Record) -> Mapping[str, Any]:
    """Return a row's columns for W&B's table, with keys such as "digits_mlp/ddp_w2_cpu_sim_cpu/time_error_low"."""
    hardware = [record[f"{kind}_hardware"] for kind in ("real", "simulated") if f"{kind}_hardware" in record]
    row = as_key(f"{record['algorithm']} w{record['num_workers']} {' '.join(hardware)}")
    return {
        f"{as_key(record['problem'])}/{row}/{key}": value for key, value in record.items() if COLUMNS.fullmatch(key)
    }


def as_key(text: str) -> str:
    """Sanitise text for use in a key. W&B's charts do not find keys with spaces or other special characters.

    >>> as_key("hogwild(locking=atomic) w2")
    'hogwild_locking_atomic_w2'
    """
    return re.sub(r"\W+", "_", text).strip("_")
