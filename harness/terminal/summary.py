"""Prints the summary of a run on the console."""

import re
from collections.abc import Iterable
from typing import Any

from rich.console import Console
from rich.text import Text

from harness.target import DECIDED, NOISE, Target, is_rough
from harness.terminal.calls import is_python_caller, reword_commands
from harness.terminal.caveats import list_caveats
from harness.terminal.guesses import describe_own_step
from harness.terminal.numbers import seconds, written
from harness.terminal.predicted import known_error, period, pipeline, predicted, server, timed_as
from harness.terminal.primitives import primitives
from harness.terminal.speedup import describe_self_speedup, describe_speedup, describe_spread, describe_tuning

NOTABLE_NOISE = 0.02  # the summary leaves out a smaller `target/noise_frac`
_LOST_TIMES = {"save_s": "saving", "lost_s": "lost steps", "detect_s": "detection", "restart_s": "restart"}


def show(
    console: Console,
    title: str,
    summary: dict[str, Any],
    files: str,
    tracking: str,
    tracker: str = "W&B",
    details_command: str = "",
) -> None:
    """Print a run's summary: the speedup, the target, what may be wrong with them, and where to look.

    Args:
        summary: the run's summary (docs/reference/metrics.md). A line whose keys are absent is left out.
        files: the run's directory.
        tracking: how to look at the run in its tracker, or "".
        tracker: the label of that line.
        details_command: a command that prints the details. If there is one, it is printed in their place,
            except for a caller in Python.
    """
    summary = reword_commands(summary)
    is_brief = details_command and not is_python_caller()
    details = [("details", details_command)] if is_brief else _list_details(summary)
    show_lines(console, title, [*_list_results(summary), *details, ("files", files), (tracker, tracking)])
    if table := primitives(summary):
        console.print("\n".join(table), highlight=False, markup=False, soft_wrap=True)


def _list_results(summary: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the lines that every summary has: the results, and every reason to doubt them."""
    return [
        ("speedup", describe_speedup(summary)),
        *label_caveats(summary),
        ("slower", summary.get("speedup/cause", "")),
        ("try", summary.get("speedup/command", "")),
        ("timed as", timed_as(summary)),
        ("scaled by", summary.get("measured/note", "")),
        ("measured", describe_own_step(summary)),
        ("target", _describe_target(summary)),
        ("statistics", "" if _has_sure_efficiency(summary) else _describe_statistics(summary)),
        ("stopped", summary.get("run/stopped", "")),
        ("metrics", _describe_metrics(summary)),
        ("replicas", _describe_replicas(summary)),
        ("advice", summary.get("target/advice") or summary.get("speedup/advice", "")),
        ("changed", summary.get("run/changes", "")),
        ("deaths", _describe_deaths(summary)),
        ("goodput", _describe_goodput(summary)),
        ("hardware", _describe_hardware(summary)),
        ("sim error", summary.get("sim/accuracy", "")),
        ("messages", _describe_messages(summary)),
        ("predicted", predicted(summary)),
        ("eager", summary.get("predicted/eager_note", "")),
        ("period", period(summary)),
        ("server", server(summary)),
        ("accuracy", known_error(summary)),
        ("pipeline", pipeline(summary)),
        ("conflicts", _describe_conflicts(summary)),
        ("uneven", _describe_imbalance(summary)),
        ("search", _describe_search(summary)),
    ]


def label_caveats(summary: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the line of each of a run's caveats."""
    return [(caveat.traits.label, caveat.text) for caveat in list_caveats(summary)]


def _list_details(summary: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the lines that a run leaves to `twinclock show`."""
    setup_s = summary.get("time/setup_s")
    return [
        ("statistics", _describe_statistics(summary) if _has_sure_efficiency(summary) else ""),
        ("spread", describe_spread(summary)),
        ("alone", describe_self_speedup(summary)),
        ("servers", _describe_servers(summary)),
        ("network", _describe_network(summary)),
        ("set-up", f"{seconds(setup_s, summary)}, off the clock" if setup_s else ""),
        ("baseline", describe_tuning(summary)),
        ("twin", _describe_twin(summary)),
    ]


def _has_sure_efficiency(summary: dict[str, Any]) -> bool:
    """Return whether a statistical efficiency exists, with close evaluations and a run that did not end too soon."""
    return "stat/efficiency_ratio" in summary and not is_rough(summary) and summary.get(DECIDED) is not False


def show_lines(console: Console, title: str, lines: Iterable[tuple[str, str]]) -> None:
    """Print a title, and below it each pair of a label and a text, unless the text is empty."""
    console.print(Text(f"\n{title}", style="bold"), soft_wrap=True)
    for label, text in lines:
        if text:
            console.print(Text.assemble("  ", (f"{label:<10}", "bold"), "  ", text), soft_wrap=True)


def _describe_target(summary: dict[str, Any]) -> str:
    if "train/loss" not in summary:
        return ""
    loss = f"train/loss {summary['train/loss']:.4g} at the end"
    if "target/value" not in summary:
        return f"none set; {loss}"
    goal = Target.of(summary)
    if not summary.get("target/reached"):
        return f"{goal} not {'held' if summary.get('target/lost') else 'reached'}; {loss}"
    if "target/time_s" not in summary:
        return f"{goal} reached; {loss}"
    about = "about " if is_rough(summary) else ""
    exchange_s = summary.get("target/exchange_s")
    averaging = f", of which {seconds(exchange_s, summary)} average the workers' models" if exchange_s else ""
    return f"{goal} reached after {about}{seconds(summary['target/time_s'], summary)}{averaging}; {loss}"


def _describe_replicas(summary: dict[str, Any]) -> str:
    metric = Target.of(summary).metric
    mean, worst = (summary.get(f"replicas/{kind}_{metric.replace('/', '_')}") for kind in ("mean", "worst"))
    return "" if mean is None else f"their own models end with a mean {metric} of {mean:.4g}, and {worst:.4g} at worst"


def _describe_metrics(summary: dict[str, Any]) -> str:
    """Return the final model's metrics other than `train/loss`, and the means of those that workers measured.

    >>> _describe_metrics({"train/loss": 0.3, "eval/accuracy": 0.91234, "train/norm_mean": 2, "train/norm_max": 3})
    'eval/accuracy 0.9123, train/norm_mean 2'
    """
    left_out = ("train/loss", "_p95", "_max", "_hist")  # for a distribution, show only the mean
    parts = []
    for key, value in summary.items():
        if key.startswith(("train/", "eval/")) and not key.endswith(left_out) and isinstance(value, int | float):
            parts.append(f"{key} {value:.4g}")
    return ", ".join(parts)


def _describe_hardware(summary: dict[str, Any]) -> str:
    if "perf/samples_per_s" not in summary:
        return ""
    if "predicted/period" in summary:  # show the fractions of whole periods, not of the whole run
        predicted_names = {"compute": "compute", "comm": "exposed_comm", "idle": "bubble", "other": "host"}
        fractions = {f"perf/{name}_frac": summary[f"predicted/{key}_frac"] for name, key in predicted_names.items()}
        summary = {key: value for key, value in summary.items() if not key.endswith("_frac")} | fractions
    rate = f"{written(summary['perf/samples_per_s'])} samples/s"
    if "perf/time_per_epoch_s" in summary:  # a prediction may not know the size of its data
        rate = f"{seconds(summary['perf/time_per_epoch_s'], summary)} an epoch, {rate}"
    return f"{rate}: {time_fractions(summary)}"


def _describe_servers(summary: dict[str, Any]) -> str:
    """Return how the algorithm's servers and the data servers spent their time.

    >>> summary = {"perf/server_comm_frac": 0.1, "perf/server_idle_frac": 0.9, "perf/data_server_idle_frac": 1.0}
    >>> _describe_servers(summary)
    '10% communication, 90% idle; for data 100% idle'
    """
    shares = time_fractions(summary, "perf/server_")
    data_shares = time_fractions(summary, "perf/data_server_")
    return f"{shares}; for data {data_shares}" if shares and data_shares else shares or data_shares


def time_fractions(summary: dict[str, Any], prefix: str = "perf/") -> str:
    """Return how the workers, or the ranks whose keys have `prefix`, spent their time. Fractions of 0% are left out.

    >>> time_fractions({"perf/compute_frac": 0.87, "perf/comm_frac": 0.128, "perf/idle_frac": 0.002})
    '87% compute, 13% communication'
    """
    names = {"compute": "compute", "comm": "communication", "idle": "idle", "data": "waiting for data"}
    names["other"] = "waiting for the host to issue work" if summary.get("time/clock") == "virtual" else "other"
    names["overlap"] = "of communication hidden behind computing"
    fractions = {name: summary.get(f"{prefix}{key}_frac", 0.0) for key, name in names.items()}
    return ", ".join(f"{fraction:.0%} {name}" for name, fraction in fractions.items() if fraction >= 0.005)


def _describe_deaths(summary: dict[str, Any]) -> str:
    """Return which ranks died, and how much of the budget was lost.

    >>> summary = {"run/deaths": [{"rank": 1, "time_s": 2e-4}], "run/lost_samples": 140, "time/clock": "virtual"}
    >>> _describe_deaths(summary)
    'rank 1 at 200 virtual µs; the others went on, and 140 samples of the budget were never reported as processed'
    """
    if "run/deaths" not in summary:
        return ""
    died = ", ".join(f"rank {death['rank']} at {seconds(death['time_s'], summary)}" for death in summary["run/deaths"])
    lost = f"{summary['run/lost_samples']:,} samples" if summary["run/lost_samples"] else "no sample"
    verb = "were" if summary["run/lost_samples"] else "was"
    return f"{died}; the others went on, and {lost} of the budget {verb} never reported as processed"


LINKS = {  # what each link of hardware/simulated/network/topologies.py carries; {0} is a verb from `DIRECTIONS`
    r"device\d+\.(out|in)": "what a device {0} within its host, such as over NVLink",
    r"card\d+\.(up|down)": "what the NIC of a device {0}",
    r"host\d+\.(up|down)": "what a host {0}",
    r"gloo\d+\.(up|down)": "what the rank of a GPU {0} through its host",
    r"(?:leaf|site)\d+\.(up|down)": "between those of one switch or site and all others",
}
DIRECTIONS = {"out": "sends", "in": "receives", "up": "sends", "down": "receives"}


def _describe_network(summary: dict[str, Any]) -> str:
    """Return the busiest link, and what it connects.

    >>> _describe_network({"sim/busiest_link": "device8.out", "sim/busiest_link_frac": 0.25})
    'busiest link device8.out (what a device sends within its host, such as over NVLink), in use 25% of the time'
    """
    if "sim/busiest_link" not in summary:
        return ""
    name = summary["sim/busiest_link"]
    meaning = ""
    for pattern, words in LINKS.items():
        if match := re.fullmatch(pattern, name):
            meaning = f" ({words.format(DIRECTIONS[match[1]])})"
    return f"busiest link {name}{meaning}, in use {100 * summary['sim/busiest_link_frac']:.0f}% of the time"


def _describe_messages(summary: dict[str, Any]) -> str:
    """Return how much of the payload between GPUs passed through the host.

    >>> _describe_messages({"comm/host_bytes_total": 2.5e6, "comm/bytes_total": 1e7})
    '2.5 MB (25% of the payload) passed through the host over gloo, not from GPU to GPU'
    """
    if not (summary.get("comm/host_bytes_total") and summary.get("comm/bytes_total")):
        return ""
    size = summary["comm/host_bytes_total"]
    total = summary["comm/bytes_total"]
    amount = f"{written(size / 1e6)} MB ({size / total:.0%} of the payload)"
    return f"{amount} passed through the host over gloo, not from GPU to GPU"


def _describe_statistics(summary: dict[str, Any]) -> str:
    if "stat/epochs_to_target" not in summary:
        return ""
    text = f"{summary['stat/epochs_to_target']:.3g} epochs to target"
    noise = summary.get(NOISE, 0.0)
    if is_rough(summary):
        text += f", known roughly: the evaluations around it are {summary['target/uncertainty_frac'] - noise:.0%} apart"
    elif noise >= NOTABLE_NOISE:
        text += f", +-{noise:.0%} for the noise of its curve"
    if summary.get(DECIDED) is False:
        text += "; the run ended so soon afterwards that a larger budget may move this"
    return text


def _describe_conflicts(summary: dict[str, Any]) -> str:
    """Return staleness, conflicts and lost additions, if known; a single worker has none."""
    if summary.get("run/num_workers") == 1:
        return ""
    parts = []
    if "async/staleness_mean" in summary:
        parts.append(f"staleness {summary['async/staleness_mean']:.3g} updates (mean)")
    if "async/conflict_frac" in summary:
        frac = summary["async/conflict_frac"]
        parts.append(f"{_format_percent(frac, 'update')} wrote coordinates that had changed since they were read")
    if "async/lost_frac" in summary:
        parts.append(f"{_format_percent(summary['async/lost_frac'], 'addition')} lost")
    return "; ".join(parts)


def _describe_imbalance(summary: dict[str, Any]) -> str:
    """Return a line about the worker with the fewest batches, if it took less than half of the mean.

    >>> _describe_imbalance({"async/worker_batches": [86, 4]})
    'worker 1 took 4.4% of the batches, where an equal share is 50%'
    """
    batches = summary.get("async/worker_batches", [])
    if not batches or min(batches) >= sum(batches) / len(batches) / 2:
        return ""
    least = batches.index(min(batches))
    equal = 100 / len(batches)
    share = 100 * batches[least] / sum(batches)
    return f"worker {least} took {share:.2g}% of the batches, where an equal share is {equal:.2g}%"


def _format_percent(fraction: float, noun: str) -> str:
    """Return a fraction in words, such as `7% of additions`.

    >>> _format_percent(0.004, "addition"), _format_percent(0.0, "update")
    ('0.4% of additions', 'no update')
    """
    return f"{100 * fraction:.3g}% of {noun}s" if fraction else f"no {noun}"


def _describe_search(summary: dict[str, Any]) -> str:
    if "search/trials" not in summary:
        return ""
    trials = summary["search/trials"]
    diverged = summary["search/diverged"]
    counts = f"{trials} trials" + (f", {diverged} of which diverged" if diverged else "")
    if "search/best_trial" not in summary:
        return counts
    (best,) = [trial for trial in summary["search/results"] if trial["trial"] == summary["search/best_trial"]]
    settings = ", ".join(f"{key}={value:.4g}" for key, value in best.items() if key not in RESULT)
    best_time = seconds(summary["search/best_time_s"], summary)
    return f"{counts}; the best after {best_time}: {settings}, validation loss {summary['search/best_loss']:.4g}"


RESULT = ("trial", "samples", "validation_loss")  # the keys in search/results that are not settings


def _describe_twin(summary: dict[str, Any]) -> str:
    """Return the command that simulates this real run (its twin), after the settings that the simulator lacks."""
    ignored = f"without {summary['run/twin_ignores']}: " if "run/twin_ignores" in summary else ""
    parts = [summary.get("run/twin_advice"), ignored + summary.get("run/twin_command", "")]
    return ": ".join(filter(None, parts))


def _describe_goodput(summary: dict[str, Any]) -> str:
    """Return the goodput and where the rest of the time went; "" for a run without checkpoints and faults."""
    if "goodput/frac" not in summary:
        return ""
    run_s = summary["time/run_s"]
    counts = {"checkpoint": summary["goodput/checkpoints"], "fault": len(summary["goodput/faults"])}
    events = " and ".join(f"{count:,} {noun}{'s' if count != 1 else ''}" for noun, count in counts.items())
    parts = {words: summary[f"goodput/{part}"] / run_s for part, words in _LOST_TIMES.items()}
    losses = ", ".join(f"{fraction:.1%} {words}" for words, fraction in parts.items() if fraction)
    text = f"{summary['goodput/frac']:.1%} of {seconds(run_s, summary)}, with {events}"
    return f"{text}: {losses}" if losses else text
