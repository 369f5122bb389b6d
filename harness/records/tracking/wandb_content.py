"""What Weights & Biases gets of a run, online and offline: its names, the axes of its charts, its rows and summary."""

from collections.abc import Mapping, Sequence
from typing import Any

from harness.core.user_logs.logged import read_logged
from harness.records.canonical import digest, plain
from harness.records.manifest import LABEL, RunInfo
from harness.records.metrics import Row, Summary
from harness.records.speedup_curves import PREFIX as AGAINST_BASELINE
lazy from harness.records.tracking import WandB

MAX_NAME = 128  # W&B's limit on the characters of the name of a run or a group
MAX_TAG = 64  # W&B's limit on the characters of a tag
OVER_EPOCHS = ("train/*", "eval/*", "ensemble/*", "perf/*", "async/*", "stat/*")  # keys plotted over epochs
CURVES = ("train/", "eval/")  # prefixes of the keys that are also plotted over run time
BY_TIME = "by_time/"  # the prefix of their copies, since W&B plots a key over only one axis
COUNTERS: tuple[str, ...] = ("progress/epoch", "progress/sample", "progress/update", "progress/sent_bytes")
COUNTERS += ("time/run_s", "time/wall_s", "time/left_s")
POSITION = "progress/sample"  # the key that tells the rows of a run apart
# The `POSITION` of the last row with points of the speedup curves. W&B draws no key that begins with an underscore.
COMPARED_UP_TO = "_compared_up_to"
BASELINE_JOB = "baseline"  # the job type of a baseline's run
OPTIONS = ("algorithm", "hardware", "problem")  # the first tags of a run name its options of these groups


def run_fields(settings: WandB, info: RunInfo, tags: Sequence[str] = ()) -> dict[str, Any]:
    """Return the arguments of `wandb.init` that describe a run, with further `tags`."""
    group = settings.group or info.group
    options = dict(zip(OPTIONS, info.tags, strict=False))
    hosts = {"num_hosts": info.num_hosts} if info.num_hosts else {}
    return {
        "id": settings.run_id(info.id),
        "name": shorten_name(settings.name or info.name),
        "notes": settings.notes,
        "group": group and shorten_name(group),
        "job_type": info.kind,
        "tags": list(dict.fromkeys(shorten_name(tag, MAX_TAG) for tag in (*info.tags, *settings.tags, *tags))),
        "config": plain(info.config) | {"pair_id": info.pair_id, "option": options, LABEL: info.label} | hosts,
    }


def is_on_gpus(info: RunInfo) -> bool:
    """Return whether a run computes on real GPUs. With hardware=torchrun, gloo means CPUs."""
    hardware = info.config.get("hardware") or {}
    has_gpus = hardware.get("backend") == "nccl" or str(hardware.get("_target_")).endswith(".Gpus")
    return info.kind == "real" and has_gpus


def shorten_name(name: str, limit: int = MAX_NAME) -> str:
    """Replace the middle of a name that is too long by a hash, so that different names stay different.

    >>> shorten_name("sim-ddp(learning_rate=0.1,batch_size=32)-ethernet-w2-s0", limit=40)
    'sim-ddp(learning_rate=0~2f37e~rnet-w2-s0'
    """
    if len(name) <= limit:
        return name
    ending = f"~{digest(name)[:5]}~{name[-(limit // 4) :]}"
    return name[: limit - len(ending)] + ending


def metric_definitions(info: RunInfo) -> list[dict[str, Any]]:
    """Return the arguments of each call of `run.define_metric`. Counters are axes, and get no charts of their own."""
    axis = _choose_axis(info)
    return [
        *({"name": name, "hidden": True} for name in COUNTERS),
        *({"name": names, "step_metric": axis} for names in OVER_EPOCHS),
        {"name": f"{BY_TIME}*", "step_metric": "time/run_s", "summary": "none"},
        {"name": f"{AGAINST_BASELINE}*", "step_metric": axis, "summary": "none"},
    ]


class Axes:
    """Gives an axis to each key that `metric_definitions` does not cover, such as a user's `grad_norm`.

    The pattern `*` cannot do that: if several patterns match a key, W&B takes any one of them.
    """

    def __init__(self, info: RunInfo) -> None:
        self._axis = _choose_axis(info)
        self._prefixes = ("_", BY_TIME, AGAINST_BASELINE, *(pattern.removesuffix("*") for pattern in OVER_EPOCHS))
        self._defined = set(COUNTERS)

    def define_new(self, row: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Return the arguments of the calls of `run.define_metric` that must precede a row of `logged_row`."""
        definitions = []
        for key, value in row.items():
            if key in self._defined or key.startswith(self._prefixes) or "*" in key:  # W&B refuses a name with `*`
                continue
            self._defined.add(key)
            is_nested = isinstance(value, Mapping) and "_type" not in value  # W&B joins nested keys with dots
            definitions.append({"name": f"{key}.*" if is_nested else key, "step_metric": self._axis})
        return definitions


def _choose_axis(info: RunInfo) -> str:
    return "progress/update" if "script" in info.config else "progress/epoch"


def list_late_points(rows: Sequence[Row], compared_up_to: float) -> list[Row]:
    """Return the points of the speedup curves after the position `compared_up_to`, as rows to append to the history.

    These rows have their own epoch as the axis. They lack `POSITION`, so that it still tells how far the history is.
    """
    late = []
    for row in rows:
        if row.get(COMPARED_UP_TO, compared_up_to) > compared_up_to:  # a row without points is left out
            points = {key: value for key, value in row.items() if key.startswith((AGAINST_BASELINE, COMPARED_UP_TO))}
            late.append(points | {"progress/epoch": row["progress/epoch"]})
    return late


def find_compared_up_to(rows: Sequence[Row]) -> int:
    """Return the position of the last row that has points against the baseline; -1 if none has any."""
    return max((row.get(COMPARED_UP_TO, -1) for row in rows), default=-1)


def logged_row(info: RunInfo, row: Row) -> dict[str, Any]:
    """Return a row with what the user's metrics have logged, and with the copies of its curves over run time."""
    copies = {f"{BY_TIME}{key}": value for key, value in row.items() if key.startswith(CURVES)}
    return read_logged(info.folder, row.get(POSITION)).values | plain(row | copies)


def logged_summary(info: RunInfo, summary: Mapping[str, Any]) -> Summary:
    """Return a summary with `pair_id`, by which a filter finds both twins, and with the metrics' last logs."""
    return read_logged(info.folder, summary.get(POSITION)).values | plain(summary) | {"pair_id": info.pair_id}


def running_summary(info: RunInfo) -> Summary:
    """Return what `summary.json` holds until a run ends."""
    identity = {"run/id": info.id, "run/name": info.name, "run/kind": info.kind}
    return identity | {"run/status": "running", "time/clock": info.clock_kind}
